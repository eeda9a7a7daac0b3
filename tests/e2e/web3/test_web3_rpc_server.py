"""The web3 server with stock web3.py: over HTTPS and WebSocket, and through restarts."""

import asyncio
import json
import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from requests import HTTPError
from web3 import AsyncWeb3, HTTPProvider, Web3, WebSocketProvider
from web3.exceptions import MethodUnavailable, PersistentConnectionClosedOK, Web3RPCError
from web3.types import RPCEndpoint
from web3.utils.subscriptions import EthSubscription
from websockets import ConnectionClosed

import tallystick.web3
from localnet.waiting import TIMEOUT_S, wait_until, wait_until_async
from tallystick.testing import RunningNetwork, free_base_port
from tests.books.process import BooksProcess, start_process, stop_process
from tests.e2e.web3.customers import create_paying_customer


class Web3Server:
    """A `tallystick web3 run` process."""

    def __init__(self, network: RunningNetwork, books: BooksProcess) -> None:
        self.network = network
        self.port = free_base_port(1)
        self._config = books.config
        self.certificate = network.folder / "books" / "keys" / "tls.crt"
        self.start()

    def start(self) -> None:
        port = str(self.port)
        self._process = start_process(
            "web3", "run", "--config", str(self._config), "--port", port, "--json"
        )

    def stop(self) -> None:
        stop_process(self._process)

    def url(self, participant: str, scheme: str = "https") -> str:
        return f"{scheme}://127.0.0.1:{self.port}/{self.network.token(participant)}"

    def connect(self, participant: str) -> Web3:
        options = {"verify": str(self.certificate), "timeout": TIMEOUT_S}
        return Web3(HTTPProvider(self.url(participant), request_kwargs=options))

    def websocket_provider(self, participant: str) -> WebSocketProvider:
        context = ssl.create_default_context(cafile=str(self.certificate))
        headers = {"Authorization": f"Bearer {self.network.token(participant)}"}
        return WebSocketProvider(
            f"wss://127.0.0.1:{self.port}",
            websocket_kwargs={"ssl": context, "additional_headers": headers},
        )


@pytest.fixture(scope="module")
def server(network: RunningNetwork, books: BooksProcess) -> Iterator[Web3Server]:
    web3_server = Web3Server(network, books)
    yield web3_server
    web3_server.stop()


class Payer:
    """Pays a customer of bank B from bank A, and waits until the web3 server has seen the
    payment.
    """

    def __init__(self, server: Web3Server) -> None:
        network = server.network
        self.provider = tallystick.web3.Provider(
            network.folder, network.signer("bank-a"), network.token("bank-a")
        )
        self.w3 = Web3(self.provider)
        self.address = self.provider.assets["USD"]
        self.payee = create_paying_customer(network)
        self._server_w3 = server.connect("regulator")

    def pay(self, amount: int) -> Any:
        usd = self.w3.eth.contract(self.address, abi=tallystick.web3.ERC20)
        tx_hash = usd.functions.transfer(self.payee, amount).transact()
        receipt = self.w3.eth.wait_for_transaction_receipt(tx_hash)
        wait_until(
            lambda: self._server_w3.eth.block_number >= receipt["blockNumber"],
            "the web3 server lacks the payment",
        )
        return receipt


@pytest.fixture(scope="module")
def payer(server: Web3Server) -> Iterator[Payer]:
    instance = Payer(server)
    yield instance
    instance.provider.close()


def test_standard_rpc_methods_are_served(server: Web3Server, payer: Payer) -> None:
    receipt, w3 = payer.pay(5), server.connect("regulator")
    tx_hash, payee = receipt["transactionHash"], payer.payee
    assert w3.is_connected()
    assert w3.client_version.startswith("tallystick/")
    assert w3.eth.chain_id == int(w3.net.version) == payer.w3.eth.chain_id
    assert (w3.eth.gas_price, w3.eth.max_priority_fee, w3.eth.get_balance(payee)) == (0, 0, 0)
    assert (w3.eth.syncing, list(w3.eth.accounts)) == (False, [])
    assert w3.eth.fee_history(2, "latest", [50])["baseFeePerGas"] == [0, 0, 0]
    assert w3.eth.get_code(payer.address) != w3.eth.get_code(payee) == b""
    assert w3.eth.get_transaction_count(payee) > 0
    assert w3.eth.get_transaction_receipt(tx_hash) == receipt
    transaction = w3.eth.get_transaction(tx_hash)
    assert (transaction["hash"], transaction["to"]) == (tx_hash, payer.address)
    by_hash = w3.eth.get_block(receipt["blockHash"], full_transactions=True)
    assert transaction in by_hash["transactions"]
    assert w3.eth.get_block(receipt["blockNumber"])["hash"] == receipt["blockHash"]
    assert w3.eth.get_block("finalized")["number"] >= receipt["blockNumber"]
    assert receipt in w3.eth.get_block_receipts(receipt["blockNumber"])
    usd = w3.eth.contract(payer.address, abi=tallystick.web3.ERC20)
    assert usd.functions.balanceOf(payee).call() >= 5
    assert usd.functions.balanceOf(payee).call(block_identifier=receipt["blockNumber"] - 1) == 0
    assert usd.functions.transfer(payee, 1).estimate_gas() == 21000
    with pytest.raises(Web3RPCError, match="sign on the `pay` page"):
        w3.eth.send_raw_transaction("0x00")  # type: ignore[arg-type]
    with pytest.raises((MethodUnavailable, Web3RPCError), match="is not supported"):
        w3.manager.request_blocking(RPCEndpoint("eth_getProof"), [])


def test_batch_responses_keep_request_order(server: Web3Server, payer: Payer) -> None:
    w3 = server.connect("bank-a")
    with w3.batch_requests() as batch:
        batch.add(w3.eth.get_block(0))
        batch.add(w3.eth.get_block("latest"))
        first, last = batch.execute()
    assert first["number"] == 0  # type: ignore[call-overload]
    assert last["number"] > 0  # type: ignore[call-overload]


def test_reads_are_limited_by_token(server: Web3Server, payer: Payer) -> None:
    receipt = payer.pay(6)
    for participant, is_visible in (("bank-a", True), ("bank-b", True), ("bank-c", False)):
        w3 = server.connect(participant)
        usd = w3.eth.contract(payer.address, abi=tallystick.web3.ERC20)
        logs = usd.events.Transfer().get_logs(from_block=receipt["blockNumber"])
        assert (len(logs) == 1) is is_visible
    with pytest.raises(Web3RPCError, match="does not belong"):
        usd.functions.balanceOf(payer.payee).call()
    kwargs = {"verify": str(server.certificate)}
    bad_token_w3 = Web3(HTTPProvider(server.url("bank-a")[:-5] + "AAAAA", request_kwargs=kwargs))
    with pytest.raises(HTTPError, match="401"):
        bad_token_w3.eth.get_block("latest")


def test_filters_survive_restart(server: Web3Server, payer: Payer) -> None:
    w3 = server.connect("bank-b")
    usd = w3.eth.contract(payer.address, abi=tallystick.web3.ERC20)
    event_filter = usd.events.Transfer().create_filter(
        from_block="latest", argument_filters={"to": payer.payee}
    )
    block_filter = w3.eth.filter("latest")
    payer.pay(11)
    assert [event["args"]["value"] for event in event_filter.get_new_entries()] == [11]
    assert event_filter.get_new_entries() == []
    server.stop()
    server.start()
    payer.pay(12)
    values = [event["args"]["value"] for event in event_filter.get_new_entries()]
    assert values == [
        11,
        12,
    ]  # events from before the restart are delivered again, and none is lost
    assert len(block_filter.get_new_entries()) >= 2
    assert w3.eth.uninstall_filter(event_filter.filter_id)
    with pytest.raises(Web3RPCError, match="filter not found"):
        event_filter.get_new_entries()


async def test_subscriptions_lose_nothing_across_restart(server: Web3Server, payer: Payer) -> None:
    """The client listens with `async for`, as in the web3.py manual, and resubscribes from the last
    block that it saw.
    """
    values: list[int] = []
    heights = [payer.w3.eth.block_number]

    async def on_log(context: Any) -> None:
        log = context.result
        values.append(int.from_bytes(log["data"]))
        heights.append(log["blockNumber"])

    async def listen() -> None:
        async for w3 in AsyncWeb3(server.websocket_provider("bank-b")):
            log_filter = {"address": payer.address, "fromBlock": hex(heights[-1] + 1)}
            with suppress(ConnectionClosed, PersistentConnectionClosedOK):
                await w3.subscription_manager.subscribe(
                    EthSubscription(("logs", log_filter), on_log)
                )
                await w3.subscription_manager.handle_subscriptions(run_forever=True)

    listen_task = asyncio.create_task(listen())
    for amount in (21, 22, 23):
        await asyncio.to_thread(payer.pay, amount)
        if amount == 21:
            await wait_until_async(lambda: values, "no event arrived")
            await asyncio.to_thread(server.stop)
            await asyncio.to_thread(payer.w3.eth.get_block, "latest")
            await asyncio.to_thread(server.start)
    await wait_until_async(lambda: len(values) >= 3, "an event is missing")
    listen_task.cancel()
    await asyncio.wait([listen_task])
    assert values == [21, 22, 23]


async def test_new_heads_subscription_streams_consecutive_blocks(server: Web3Server) -> None:
    async with AsyncWeb3(server.websocket_provider("regulator")) as w3:
        subscription_id = await w3.eth.subscribe("newHeads")
        heads = []
        async for message in w3.socket.process_subscriptions():
            heads.append(message["result"])
            if len(heads) == 3:
                break
        first, *_, last = (head["number"] for head in heads)
        assert last == first + 2
        assert heads[1]["parentHash"] == heads[0]["hash"]
        assert await w3.eth.unsubscribe(subscription_id)
        assert await w3.is_connected()


def test_cross_origin_request_with_token_is_allowed(server: Web3Server, tmp_path: Path) -> None:
    import http.client

    context = ssl.create_default_context(cafile=str(server.certificate))
    connection = http.client.HTTPSConnection("127.0.0.1", server.port, context=context)
    path = "/" + server.network.token("bank-a")
    connection.request("OPTIONS", path, headers={"Origin": "https://app.example"})
    response = connection.getresponse()
    response.read()
    assert (response.status, response.headers["Access-Control-Allow-Origin"]) == (204, "*")
    assert response.headers["Access-Control-Allow-Credentials"] is None
    body = json.dumps({"jsonrpc": "2.0", "id": 7, "method": "eth_blockNumber"})
    connection.request("POST", path, body, {"Content-Type": "application/json"})
    assert json.loads(connection.getresponse().read())["id"] == 7
