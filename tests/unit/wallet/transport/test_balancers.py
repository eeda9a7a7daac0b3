"""Behind a load balancer, the wallet accepts only the nodes' keys and knows which node sent each
response.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain, cycle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Expired, Settled
from tallystick.wallet.errors import BadFile, NotAccepted, Unreachable
from tallystick.wallet.transport.network_file import Balancer, NetworkFile
from tests.unit.wallet.fake_cluster import SHORT_TIMEOUTS, FakeCluster, fake_cluster, make_transfer
from tests.unit.wallet.fake_node import NodeBehavior, never_respond, refuse_with, settle_all
from tests.unit.wallet.networks import small_network

__all__ = ["fake_cluster"]  # pytest fixture


@asynccontextmanager
async def run_balancer(ports: Iterator[int]) -> AsyncIterator[int]:
    """Run a TCP proxy that forwards each connection to the next of `ports`, and yield its port."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", next(ports))
        await asyncio.gather(pipe(reader, upstream_writer), pipe(upstream_reader, writer))

    async def pipe(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await source.read(65_536):
                target.write(data)
        target.close()

    server = await asyncio.start_server(forward, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


@asynccontextmanager
async def balanced_wallet(
    fake_cluster: FakeCluster,
    *behaviors: NodeBehavior,
    first: tuple[int, ...] = (),
    unpinned: int = 0,
) -> AsyncIterator[Wallet]:
    """Yield a wallet that reaches these nodes through a single load balancer address.

    `first` selects the nodes for the first connections; later ones are round-robin. The last
    `unpinned` nodes are left out of the wallet's network file.
    """
    direct = await fake_cluster.start(*behaviors)
    ports = [urlsplit(entry.url).port or 0 for entry in direct.network.endpoints]
    backends = direct.network.endpoints[: len(behaviors) - unpinned]
    async with run_balancer(chain((ports[index] for index in first), cycle(ports))) as port:
        entry = Balancer(
            name="edge",
            url=f"https://127.0.0.1:{port}",
            tls_key_hash=backends[0].tls_key_hash,
            behind=backends,
        )
        network_file = replace_fields(direct.network, balancers=(entry,))
        wallet = Wallet(
            network_file,
            fake_cluster.network.signers[1],
            token="t0ken",
            timeouts=SHORT_TIMEOUTS,
            now_ms=lambda: fake_cluster.now_ms,
        )
        wallet.checker._member_pins = direct.checker._member_pins
        async with wallet:
            yield wallet


def replace_fields(file: NetworkFile, **changes: Any) -> NetworkFile:
    fields = {name: getattr(file, name) for name in file.__struct_fields__}
    return NetworkFile(**fields | changes)


async def test_retry_sends_same_bytes_to_another_backend(fake_cluster: FakeCluster) -> None:
    async with balanced_wallet(
        fake_cluster, never_respond, settle_all, settle_all, settle_all
    ) as wallet:
        assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)
    assert len(set(fake_cluster.submitted)) == 1
    assert len(fake_cluster.submitted) > 1


async def test_repeated_refusals_from_one_validator_count_once(
    fake_cluster: FakeCluster,
) -> None:
    refusing_node = refuse_with(RejectReason.BAD_SIGNATURE)
    async with balanced_wallet(
        fake_cluster, refusing_node, settle_all, settle_all, settle_all, first=(0,) * 6
    ) as wallet:
        assert isinstance(await wallet.pay(fake_cluster.creditor, "4.00", "USD"), Settled)
    assert len(fake_cluster.nodes[0].asked) >= 5


async def test_refusal_is_trusted_after_two_validators_agree(fake_cluster: FakeCluster) -> None:
    async with balanced_wallet(
        fake_cluster, *[refuse_with(RejectReason.BAD_SIGNATURE)] * 4
    ) as wallet:
        with pytest.raises(NotAccepted) as exc_info:
            await wallet.pay(fake_cluster.creditor, "4.00", "USD")
    assert exc_info.value.reason is RejectReason.BAD_SIGNATURE
    assert sum(bool(node.asked) for node in fake_cluster.nodes) >= 2


async def test_bulk_payments_settle_despite_refusing_backend(
    fake_cluster: FakeCluster,
) -> None:
    refusing_node = refuse_with(RejectReason.BAD_SIGNATURE)
    async with balanced_wallet(
        fake_cluster, refusing_node, settle_all, never_respond, settle_all
    ) as wallet:
        signed = [wallet.sign(make_transfer(wallet, fake_cluster, number)) for number in range(600)]
        outcomes = await wallet.submit_many(signed)
    assert {type(outcome) for outcome in outcomes} == {Settled}
    assert len(fake_cluster.ledger.receipts) == 600, "each was ordered once"


async def test_unpinned_backend_never_receives_token(fake_cluster: FakeCluster) -> None:
    async with balanced_wallet(
        fake_cluster, settle_all, settle_all, first=(1,) * 200, unpinned=1
    ) as wallet:
        with pytest.raises(Unreachable) as exc_info:
            await wallet.pay(fake_cluster.creditor, "4.00", "USD")
    assert "does not match the one pinned" in exc_info.value.message
    assert not fake_cluster.nodes[1].tokens


async def test_expiry_needs_two_validators_behind_balancer(
    fake_cluster: FakeCluster,
) -> None:
    async with balanced_wallet(fake_cluster, *[never_respond] * 4) as wallet:
        signed = wallet.sign(make_transfer(wallet, fake_cluster))
        wallet.now_ms = lambda: signed.valid_until_ms + 1
        fake_cluster.ledger.time_ms = signed.valid_until_ms + 1
        outcome = await wallet.send(signed)
    assert isinstance(outcome, Expired)
    assert outcome.evidence is not None
    assert len(outcome.evidence.nodes) >= 2
    assert set(outcome.evidence.nodes) <= {node.name for node in fake_cluster.nodes}


FILE = {
    "endpoints": ["https://pay.bank.example:7443"],
    "books": ["https://pay.bank.example:7444/"],
}


def write_network_file(folder: Path, balancers: object) -> NetworkFile:
    """Write and load a network file with one node, no books service, and the given `balancers`
    value.
    """
    (folder / "genesis.json").write_bytes(genesis_to_json(small_network().genesis))
    node = {"name": "bank-a", "url": "https://127.0.0.1:7601", "tls_key_hash": "ab" * 32}
    document = {"name": "town", "genesis": "genesis.json", "endpoints": [node]}
    (folder / "network.json").write_text(json.dumps(document | {"balancers": balancers}))
    return NetworkFile.load(folder)


def test_network_file_loads_balancers(tmp_path: Path) -> None:
    network_file = write_network_file(tmp_path, FILE)
    (entry,) = network_file.balancers
    assert (entry.name, entry.pins) == ("pay.bank.example:7443", {bytes.fromhex("ab" * 32)})
    assert network_file.books_balancers == (), "there are no books behind it"
    assert network_file.endpoints[0].url == "https://127.0.0.1:7601", (
        "for wallets that know no balancers"
    )


@pytest.mark.parametrize("note", [None, "ask the platform team", {"vendor": "F5"}, [1]])
def test_unrelated_balancers_value_is_ignored(tmp_path: Path, note: object) -> None:
    assert write_network_file(tmp_path, note).balancers == ()


@pytest.mark.parametrize(
    "wrong", ["https://a:1", ["http://a:1"], [{"url": "https://a:1"}], ["https://a:1"] * 9]
)
def test_invalid_balancer_endpoints_are_refused(tmp_path: Path, wrong: object) -> None:
    with pytest.raises(BadFile, match="balancers"):
        write_network_file(tmp_path, {"endpoints": wrong})
