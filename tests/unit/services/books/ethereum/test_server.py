"""Tests the web3 server's authorization and error responses, and that tokens are never logged."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from tallystick.network.ethereum.erc20 import Function
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewAsset, NewLimit
from tallystick.server.http.https_server import ApiServer
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.ethereum.server import make_app
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, CENTRAL, Everyday, Town, everyday
from tests.books.stage import BooksStage
from tests.security.edge import Edge, Reply

SUPERVISOR = Viewer("supervisor", everything=True)


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("door"), day.town) as running:
        yield running


@pytest.fixture(scope="module")
def door(stage: BooksStage) -> Iterator[Edge]:
    """A web3 server that shares the process and the database of the stage's API server."""

    async def start() -> tuple[ApiServer, int]:
        app = make_app(
            stage.front, RpcHandler(stage.books, stage.parts.watch, "1"), stage.parts.registry
        )
        server = ApiServer(app, stage.context)
        return server, await server.start("127.0.0.1", 0)

    server, port = stage.run(start())
    yield Edge("127.0.0.1", port, stage.certificate)
    stage.run(server.stop())


def ask(door: Edge, path: str, method: str = "eth_blockNumber", *params: object) -> Reply:
    request = {"jsonrpc": "2.0", "id": "mine", "method": method, "params": params}
    return door.call("POST", path, json.dumps(request).encode())


def error_of(reply: Reply) -> Any:
    return reply.document["error"]


def test_supervisors_read_the_metrics_and_nobody_else(stage: BooksStage, door: Edge) -> None:
    reply = door.call("GET", "/metrics", token=stage.supervisor)
    assert (reply.status, b"# HELP tallystick" in reply.body) == (200, True)
    assert door.call("GET", "/metrics").status == 401


def test_a_token_in_the_path_and_one_in_the_header_are_the_same(
    stage: BooksStage, day: Everyday, door: Edge
) -> None:
    newest = hex(day.town.blocks[-1].header.height)
    body = b'{"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber"}'
    for reply in (
        ask(door, "/" + stage.supervisor),
        door.call("POST", "/", body, stage.supervisor),
    ):
        assert (reply.status, reply.document["result"]) == (200, newest)


def test_nobody_asks_without_a_good_token(stage: BooksStage, door: Edge) -> None:
    expired = stage.token("read:all", exp=stage.clock.ms // 1000 - 60)
    writer = stage.token("submit", 2)
    spoiled = stage.supervisor[:-4] + "AAAA"
    for path, status in (
        ("/", 401),
        (f"/{expired}", 401),
        (f"/{spoiled}", 401),
        (f"/{writer}", 403),
    ):
        reply = ask(door, path)
        assert (reply.status, reply.code is not None) == (status, True)
        assert path == "/" or path[1:].encode() not in reply.body
    assert ask(door, "/no-token").status == 404


def test_the_log_has_no_token_whatever_happens(
    stage: BooksStage, door: Edge, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def broken(*_: object) -> bytes:
        raise RuntimeError("a fault of ours")

    with capture_logs() as lines:
        monkeypatch.setattr(RpcHandler, "answer", broken)
        assert ask(door, "/" + stage.supervisor).status == 500
        monkeypatch.undo()
        ask(door, "/" + stage.supervisor + "x")
        door.call("GET", "/" + stage.supervisor)
    assert lines
    assert stage.supervisor not in str(lines)


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"", -32700),
        (b"{", -32700),
        (b"[" * 100_000, -32700),
        (b"[]", -32600),
        (b"7", -32600),
        (b'{"id": 1}', -32600),
        (b'{"method": "eth_call", "params": {"to": 1}}', -32600),
        (b'{"method": "eth_nothing"}', -32601),
        (b'{"method": "eth_getBalance", "params": ["bob"]}', -32602),
        (b'{"method": "eth_getLogs", "params": [{"adress": []}]}', -32602),
        (b'{"method": "eth_getLogs", "params": [{"fromBlock": "0x"}]}', -32602),
        (b'{"method": "eth_getBlockReceipts", "params": ["0xffffffffffffffffffff"]}', -32000),
        (b'{"method": "eth_sendRawTransaction", "params": ["0x00"]}', -32000),
        (b"[" + b",".join([b"{}"] * 101) + b"]", -32005),
    ],
)
def test_what_cannot_be_answered_gets_its_standard_error(
    stage: BooksStage, door: Edge, body: bytes, code: int
) -> None:
    reply = door.call("POST", "/" + stage.supervisor, body)
    assert reply.status == 200
    assert error_of(reply)["code"] == code
    assert error_of(reply)["message"]


def test_a_batch_answers_its_good_requests(stage: BooksStage, door: Edge) -> None:
    body = b'[{"id": 1, "method": "eth_chainId"}, 7, {"id": 2, "method": "eth_blockNumber"}]'
    first, bad, last = door.call("POST", "/" + stage.supervisor, body).document
    assert (first["id"], bad["error"]["code"], last["id"]) == (1, -32600, 2)
    assert "result" in first
    assert "result" in last


def test_a_request_may_be_as_large_as_its_bound(stage: BooksStage, door: Edge) -> None:
    body = b'{"id": 1, "method": "eth_chainId"}'
    largest = body + b" " * (bounds.BODY_BYTES_MAX - len(body))
    assert "result" in door.call("POST", "/" + stage.supervisor, largest).document
    assert door.call("POST", "/" + stage.supervisor, largest + b" ").status == 413


def test_a_browser_that_opens_the_address_reads_what_it_is_for(
    stage: BooksStage, door: Edge
) -> None:
    reply = door.call("GET", "/" + stage.supervisor)
    assert (reply.status, "WebSocket" in reply.document["detail"]) == (400, True)


def test_a_customer_reads_his_own_balance_alone(
    stage: BooksStage, day: Everyday, door: Edge
) -> None:
    from tallystick.network.ethereum.erc20 import Assets, Function, padded

    dollars = "0x" + Assets(day.town.genesis).contract("USD").hex()
    path = "/" + stage.customer(day.alice)
    for holder, sees in ((day.alice, True), (day.bob, False)):
        data = "0x" + (Function.BALANCE_OF.selector + padded(holder.account)).hex()
        reply = ask(door, path, "eth_call", {"to": dollars, "data": data}, "latest")
        if sees:
            assert int(reply.document["result"], 16) == day.town.balance(holder)
        else:
            assert "does not belong" in error_of(reply)["message"]


def test_an_asset_that_was_added_after_the_founding_has_a_contract(tmp_path: Path) -> None:
    town = Town()
    alice = town.open(ALDER)
    town.raise_level()
    with BooksStage(tmp_path, town) as stage:
        answering = RpcHandler(stage.books, stage.parts.watch, "1")
        contract = "0x" + answering.assets.contract("BHD").hex()

        def asked(method: str, *params: object) -> Any:
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            return json.loads(stage.run(answering.answer(SUPERVISOR, body.encode())))["result"]

        decimals = {"to": contract, "data": "0x" + Function.DECIMALS.selector.hex()}
        assert asked("eth_call", decimals, "latest") == "0x"
        limits = tuple(NewLimit(rule, "BHD", 2, 50_000, 0, ZERO) for rule in (1, 4))
        town.seal(town.changes(assets=(NewAsset("BHD", CENTRAL, 10**9),), limits=limits))
        town.seal(town.issues(alice, 7_500, "BHD"))
        stage.take()
        assert int(asked("eth_call", decimals, "latest"), 16) == 3
        assert asked("eth_getCode", contract, "latest") == "0xfe"
        (log,) = asked("eth_getLogs", {"fromBlock": "earliest", "address": contract})
        assert int(log["data"], 16) == 7_500
        assert "BHD" in asked("tallystick_assets")
