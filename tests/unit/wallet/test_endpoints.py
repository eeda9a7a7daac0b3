"""Tests node selection, limits on responses, and the files that list node endpoints."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from tallystick.network.wire.genesis import genesis_to_json
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport import endpoints as endpoints_module
from tallystick.wallet.transport.endpoints import PATIENCE, TRY_AGAIN_S, Endpoints, Patience, Silent
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile, load_genesis
from tallystick.wallet.transport.tls import Credentials
from tests.unit.wallet.fake_node import FakeNode, Ledger, tls_files
from tests.unit.wallet.networks import small_network


def entries(count: int) -> list[EndpointEntry]:
    return [
        EndpointEntry(f"n{index}", f"https://127.0.0.1:{index + 1}", "00" * 32)
        for index in range(count)
    ]


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def names(endpoints: Endpoints) -> list[str]:
    return [endpoint.name for endpoint in endpoints.ordered()]


def test_a_node_that_failed_is_asked_last_until_it_has_rested_longer_each_time() -> None:
    clock = Clock()
    nodes = Endpoints(entries(3), Credentials(), Patience(rest_s=1.0, rest_s_max=3.0), clock)
    first = nodes.all[0]
    for rest_s in (1.0, 2.0, 3.0, 3.0):
        nodes.failed(first, "silent")
        assert names(nodes) == ["n1", "n2", "n0"]
        clock.now_s += rest_s - 0.01
        assert names(nodes)[-1] == "n0"
        clock.now_s += 0.02
        assert names(nodes)[0] == "n0"
    nodes.well(first)
    nodes.failed(first, "silent")
    clock.now_s += 1.01
    assert names(nodes)[0] == "n0", "a proper answer ends the doubling"


def test_if_all_rest_the_one_that_rested_longest_is_first() -> None:
    nodes = Endpoints(entries(2), Credentials(), Patience(rest_s=1.0), Clock())
    nodes.failed(nodes.all[0], "x")
    nodes.failed(nodes.all[0], "x")
    nodes.failed(nodes.all[1], "x")
    assert names(nodes) == ["n1", "n0"]


def test_wallets_may_begin_at_different_nodes() -> None:
    nodes = Endpoints(entries(3), Credentials())
    nodes.prefer(4)
    assert names(nodes) == ["n1", "n2", "n0"]


def test_secrets_are_not_shown() -> None:
    assert "t0ken" not in repr(Credentials("t0ken"))


@pytest.mark.parametrize(("size", "whole"), [(10_000, True), (10_001, False)])
async def test_an_answer_has_its_bound(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, whole: bool
) -> None:
    monkeypatch.setattr(endpoints_module, "ANSWER_BYTES_MAX", 10_000)

    def large(node: FakeNode, raws: list[bytes]) -> Any:
        return web.Response(body=b"x" * size)

    node = FakeNode("large", Ledger(small_network()), large, 0)
    nodes = Endpoints([await node.start(tmp_path)], Credentials())
    call = nodes.call(nodes.all[0], "POST", "/v1/transactions", body=b'{"transactions":[]}')
    try:
        if whole:
            assert len((await call).body) == size
        else:
            with pytest.raises(Silent, match="larger than") as caught:
                await call
            assert caught.value.sent
    finally:
        await nodes.close()
        await node.stop()


async def test_redirects_are_not_followed(tmp_path: Path) -> None:
    def elsewhere(node: FakeNode, raws: list[bytes]) -> Any:
        return web.Response(status=307, headers={"Location": "https://example.invalid/"})

    node = FakeNode("elsewhere", Ledger(small_network()), elsewhere, 0)
    nodes = Endpoints([await node.start(tmp_path)], Credentials("t0ken"))
    answer = await nodes.call(nodes.all[0], "POST", "/v1/transactions", body=b'{"transactions":[]}')
    assert answer.status == 307
    await nodes.close()
    await node.stop()


def network_folder(folder: Path, **changes: Any) -> Path:
    (folder / "genesis.json").write_bytes(genesis_to_json(small_network().genesis))
    document = {
        "name": "small",
        "genesis": "genesis.json",
        "endpoints": [
            {"name": "n0", "url": "https://127.0.0.1:1", "tls_key_hash": "ab" * 32, "note": "mine"}
        ],
        "observers": [],
    }
    (folder / "network.json").write_text(json.dumps(document | changes), "utf-8")
    return folder


def test_a_network_file_is_found_by_its_folder_too(tmp_path: Path) -> None:
    folder = network_folder(tmp_path)
    assert NetworkFile.load(folder) == NetworkFile.load(folder / "network.json")
    assert NetworkFile.load(folder).endpoints[0].pin == bytes([0xAB]) * 32


@pytest.mark.parametrize(
    "changes",
    [{"endpoints": []}, {"endpoints": [{"name": "n", "url": "http://x", "tls_key_hash": "ab" * 32}]},
     {"endpoints": [{"name": "n", "url": "https://x", "tls_key_hash": "ab"}]}, {"name": ""}, {"genesis": "absent.json"},
     {"endpoints": [{"name": "n", "url": "https://x", "tls_key_hash": "ab" * 32}] * 2}],
)  # fmt: skip
def test_bad_network_files_are_refused_with_a_sentence(
    tmp_path: Path, changes: dict[str, Any]
) -> None:
    with pytest.raises(BadFile) as caught:
        NetworkFile.load(network_folder(tmp_path, **changes))
    assert str(tmp_path) in str(caught.value)


@pytest.mark.parametrize("content", [b"", b"{}", b"[" * 10_000, b"\xff"])
def test_bad_genesis_files_are_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "g.json").write_bytes(content)
    with pytest.raises(BadFile):
        load_genesis(tmp_path / "g.json")


def test_a_client_certificate_that_cannot_be_read_says_which(tmp_path: Path) -> None:
    from tallystick.wallet.transport.tls import pinned_context

    certificate, key, _ = tls_files(tmp_path, "bank")
    pinned_context(bytes(32), Credentials(None, certificate, key))
    with pytest.raises(BadFile, match=r"absent\.crt"):
        pinned_context(bytes(32), Credentials(None, tmp_path / "absent.crt", key))


def measured(
    nodes: Endpoints, clock: Clock, index: int, seconds: float, work: str = "final"
) -> None:
    """Record one request to a node that took `seconds`."""
    began_s = nodes.asked(nodes.all[index], work)
    clock.now_s += seconds
    nodes.took(nodes.all[index], work, began_s)


def ordered(nodes: Endpoints, work: str = "final") -> list[str]:
    return [endpoint.name for endpoint in nodes.ordered(work)]


def test_a_slow_node_is_asked_after_the_others_and_tried_again_after_a_minute() -> None:
    clock = Clock()
    nodes = Endpoints(entries(3), Credentials(), PATIENCE, clock)
    measured(nodes, clock, 0, 3.0)
    assert ordered(nodes) == ["n0", "n1", "n2"], (
        "nobody is slow as long as it is the only one known"
    )
    measured(nodes, clock, 1, 0.05)
    assert ordered(nodes) == ["n1", "n2", "n0"]
    assert ordered(nodes, "read") == ["n0", "n1", "n2"], "other work has its own measure"
    clock.now_s += TRY_AGAIN_S
    assert ordered(nodes) == ["n0", "n1", "n2"]
    assert nodes.chance_s(nodes.all[0], "final", 0) < 0.5, "the trial costs one payment little"
    nodes.asked(nodes.all[0], "final")
    assert ordered(nodes) == ["n1", "n2", "n0"], "one call tries it, and no crowd"
    measured(nodes, clock, 0, 0.04)
    assert ordered(nodes) == ["n0", "n1", "n2"], "it is quick again"


def test_nodes_that_are_alike_keep_the_order_of_the_file() -> None:
    clock = Clock()
    nodes = Endpoints(entries(3), Credentials(), PATIENCE, clock)
    for index, seconds in enumerate((0.20, 0.08, 0.01)):
        measured(nodes, clock, index, seconds)
    assert ordered(nodes) == ["n0", "n1", "n2"]


def test_a_node_that_was_cut_off_does_not_count_as_quick() -> None:
    clock = Clock()
    nodes = Endpoints(entries(2), Credentials(), PATIENCE, clock)
    measured(nodes, clock, 0, 4.0)
    measured(nodes, clock, 1, 0.05)
    began_s = nodes.asked(nodes.all[0], "final")
    clock.now_s += 0.1
    nodes.took(nodes.all[0], "final", began_s, done=False)
    assert ordered(nodes) == ["n1", "n0"]


def test_many_payments_are_spread_over_quick_nodes_alone() -> None:
    clock = Clock()
    nodes = Endpoints(entries(3), Credentials(), PATIENCE, clock)
    for index, seconds in enumerate((9.0, 0.5, 1.9)):
        measured(nodes, clock, index, seconds, "bulk")
    assert [each.name for each in nodes.quick("bulk")] == ["n1", "n2"]


def test_where_payments_take_long_the_first_node_has_longer() -> None:
    clock = Clock()
    nodes = Endpoints(entries(2), Credentials(), PATIENCE, clock)
    chances = [nodes.chance_s(nodes.all[0], "final", asked) for asked in range(4)]
    assert chances == [1.0, 2.0, 4.0, 5.0]
    measured(nodes, clock, 0, 0.9)
    assert nodes.chance_s(nodes.all[0], "final", 0) == pytest.approx(3.6)


def test_many_at_once_have_longer_each_before_another_node_is_asked() -> None:
    nodes = Endpoints(entries(2), Credentials())
    for calls, chance_s in ((1, 1.0), (4, 1.0), (8, 2.0), (200, 5.0)):
        nodes.all[0].calls = calls
        assert nodes.chance_s(nodes.all[0], "final", 0) == chance_s


async def test_waiting_for_a_connection_of_our_own_is_no_fault_of_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints_module, "CONNECTIONS_PER_NODE", 2)
    answers = asyncio.Event()

    async def later(node: FakeNode, raws: list[bytes]) -> Any:
        await answers.wait()
        return web.json_response({})

    node = FakeNode("busy", Ledger(small_network()), later, 0)
    entry = await node.start(tmp_path)
    nodes = Endpoints([entry, entries(1)[0]], Credentials(), Patience(connect_s=5.0))
    first = nodes.all[0]

    def call(timeout_s: float) -> Any:
        body = b'{"transactions":[]}'
        return nodes.call(first, "POST", "/v1/transactions", body=body, timeout_s=timeout_s)

    under_way = [asyncio.create_task(call(30.0)) for _ in range(5)]
    await asyncio.sleep(0)
    with pytest.raises(Silent, match="to the node are in use") as caught:
        await call(0.01)
    assert (caught.value.sent, caught.value.asked) == (False, False)
    nodes.silent(first, caught.value)
    assert first.failures == 0
    answers.set()
    assert [each.status for each in await asyncio.gather(*under_way)] == [200] * 5
    assert names(nodes) == ["busy", "n0"], "it is as well as before"
    await nodes.close()
    await node.stop()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_network_files_with_a_byte_order_mark_are_read(tmp_path: Path, encoding: str) -> None:
    folder = network_folder(tmp_path)
    plain = NetworkFile.load(folder)
    for name in ("network.json", "genesis.json"):
        path = folder / name
        path.write_text(path.read_text("utf-8"), encoding=encoding)
    assert NetworkFile.load(str(folder)) == plain
