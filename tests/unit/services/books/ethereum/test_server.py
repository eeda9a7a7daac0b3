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
from tallystick.services.books.app.web3_server import make_app
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.database.visibility import Viewer
from tests.books.harness import BooksHarness
from tests.books.ledgers import (
    ALDER,
    CENTRAL,
    EverydayScenario,
    FakeLedger,
    build_everyday_scenario,
)
from tests.security.raw_client import RawHttpsClient, Reply

SUPERVISOR = Viewer("supervisor", everything=True)


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    day: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("door"), day.fake_ledger) as books:
        yield books


@pytest.fixture(scope="module")
def web3_client(harness: BooksHarness) -> Iterator[RawHttpsClient]:
    """A web3 server that shares the process and the database of the harness's API server."""

    async def start() -> tuple[ApiServer, int]:
        app = make_app(
            harness.middleware_parts,
            RpcHandler(harness.books, harness.parts.block_watcher, "1"),
            harness.parts.registry,
        )
        server = ApiServer(app, harness.context)
        return server, await server.start("127.0.0.1", 0)

    server, port = harness.run(start())
    yield RawHttpsClient("127.0.0.1", port, harness.certificate)
    harness.run(server.stop())


def call_rpc(
    server: RawHttpsClient, path: str, method: str = "eth_blockNumber", *params: object
) -> Reply:
    request = {"jsonrpc": "2.0", "id": "mine", "method": method, "params": params}
    return server.call("POST", path, json.dumps(request).encode())


def rpc_error(response: Reply) -> Any:
    return response.document["error"]


def test_metrics_require_supervisor_token(
    harness: BooksHarness, web3_client: RawHttpsClient
) -> None:
    response = web3_client.call("GET", "/metrics", token=harness.supervisor)
    assert (response.status, b"# HELP tallystick" in response.body) == (200, True)
    assert web3_client.call("GET", "/metrics").status == 401


def test_token_is_accepted_in_path_or_header(
    harness: BooksHarness, day: EverydayScenario, web3_client: RawHttpsClient
) -> None:
    latest_height = hex(day.fake_ledger.blocks[-1].header.height)
    body = b'{"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber"}'
    for response in (
        call_rpc(web3_client, "/" + harness.supervisor),
        web3_client.call("POST", "/", body, harness.supervisor),
    ):
        assert (response.status, response.document["result"]) == (200, latest_height)


def test_request_without_valid_token_is_refused(
    harness: BooksHarness, web3_client: RawHttpsClient
) -> None:
    expired = harness.token("read:all", exp=harness.clock.ms // 1000 - 60)
    submit_token = harness.token("submit", 2)
    tampered = harness.supervisor[:-4] + "AAAA"
    for path, status in (
        ("/", 401),
        (f"/{expired}", 401),
        (f"/{tampered}", 401),
        (f"/{submit_token}", 403),
    ):
        response = call_rpc(web3_client, path)
        assert (response.status, response.code is not None) == (status, True)
        assert path == "/" or path[1:].encode() not in response.body
    assert call_rpc(web3_client, "/no-token").status == 404


def test_token_is_never_logged(
    harness: BooksHarness, web3_client: RawHttpsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def raise_error(*_: object) -> bytes:
        raise RuntimeError("a fault of ours")

    with capture_logs() as lines:
        monkeypatch.setattr(RpcHandler, "handle_message", raise_error)
        assert call_rpc(web3_client, "/" + harness.supervisor).status == 500
        monkeypatch.undo()
        call_rpc(web3_client, "/" + harness.supervisor + "x")
        web3_client.call("GET", "/" + harness.supervisor)
    assert lines
    assert harness.supervisor not in str(lines)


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
def test_invalid_request_gets_standard_rpc_error(
    harness: BooksHarness, web3_client: RawHttpsClient, body: bytes, code: int
) -> None:
    response = web3_client.call("POST", "/" + harness.supervisor, body)
    assert response.status == 200
    assert rpc_error(response)["code"] == code
    assert rpc_error(response)["message"]


def test_batch_serves_valid_requests_despite_invalid_one(
    harness: BooksHarness, web3_client: RawHttpsClient
) -> None:
    body = b'[{"id": 1, "method": "eth_chainId"}, 7, {"id": 2, "method": "eth_blockNumber"}]'
    first, invalid, last = web3_client.call("POST", "/" + harness.supervisor, body).document
    assert (first["id"], invalid["error"]["code"], last["id"]) == (1, -32600, 2)
    assert "result" in first
    assert "result" in last


def test_request_body_size_is_limited(harness: BooksHarness, web3_client: RawHttpsClient) -> None:
    body = b'{"id": 1, "method": "eth_chainId"}'
    largest = body + b" " * (bounds.BODY_BYTES_MAX - len(body))
    assert "result" in web3_client.call("POST", "/" + harness.supervisor, largest).document
    assert web3_client.call("POST", "/" + harness.supervisor, largest + b" ").status == 413


def test_plain_get_explains_websocket_is_required(
    harness: BooksHarness, web3_client: RawHttpsClient
) -> None:
    response = web3_client.call("GET", "/" + harness.supervisor)
    assert (response.status, "WebSocket" in response.document["detail"]) == (400, True)


def test_customer_reads_only_own_balance(
    harness: BooksHarness, day: EverydayScenario, web3_client: RawHttpsClient
) -> None:
    from tallystick.network.ethereum.erc20 import AssetRegistry, Function, pad_address

    usd_contract = "0x" + AssetRegistry(day.fake_ledger.genesis).contract_address("USD").hex()
    path = "/" + harness.customer(day.alice)
    for holder, is_visible in ((day.alice, True), (day.bob, False)):
        data = "0x" + (Function.BALANCE_OF.selector + pad_address(holder.account)).hex()
        response = call_rpc(
            web3_client, path, "eth_call", {"to": usd_contract, "data": data}, "latest"
        )
        if is_visible:
            assert int(response.document["result"], 16) == day.fake_ledger.balance(holder)
        else:
            assert "does not belong" in rpc_error(response)["message"]


def test_asset_added_after_genesis_has_contract(tmp_path: Path) -> None:
    ledger = FakeLedger()
    alice = ledger.open(ALDER)
    with BooksHarness(tmp_path, ledger) as books:
        handler = RpcHandler(books.books, books.parts.block_watcher, "1")
        contract = "0x" + handler.assets.contract_address("BHD").hex()

        def call_handler(method: str, *params: object) -> Any:
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            return json.loads(books.run(handler.handle_message(SUPERVISOR, body.encode())))[
                "result"
            ]

        decimals_call = {"to": contract, "data": "0x" + Function.DECIMALS.selector.hex()}
        assert call_handler("eth_call", decimals_call, "latest") == "0x"
        limits = tuple(NewLimit(rule, "BHD", 2, 50_000, 0, ZERO) for rule in (1, 4))
        ledger.seal(ledger.changes(assets=(NewAsset("BHD", CENTRAL, 10**9),), limits=limits))
        ledger.seal(ledger.make_issue(alice, 7_500, "BHD"))
        books.index_new_blocks()
        assert int(call_handler("eth_call", decimals_call, "latest"), 16) == 3
        assert call_handler("eth_getCode", contract, "latest") == "0xfe"
        (log,) = call_handler("eth_getLogs", {"fromBlock": "earliest", "address": contract})
        assert int(log["data"], 16) == 7_500
        assert "BHD" in call_handler("tallystick_assets")
