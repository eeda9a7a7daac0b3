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
from tallystick.testing import RunningNetwork, free_base_port, running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.process import BooksProcess, ended, started


class Door:
    """A `tallystick web3 run` process."""

    def __init__(self, network: RunningNetwork, books: BooksProcess) -> None:
        self.network = network
        self.port = free_base_port(1)
        self._config = books.config
        self.certificate = network.folder / "books" / "keys" / "tls.crt"
        self.start()

    def start(self) -> None:
        port = str(self.port)
        self._process = started(
            "web3", "run", "--config", str(self._config), "--port", port, "--json"
        )

    def stop(self) -> None:
        ended(self._process)

    def url(self, who: str, scheme: str = "https") -> str:
        return f"{scheme}://127.0.0.1:{self.port}/{self.network.token(who)}"

    def web3(self, who: str) -> Web3:
        return Web3(HTTPProvider(self.url(who), request_kwargs={"verify": str(self.certificate)}))

    def listener(self, who: str) -> WebSocketProvider:
        context = ssl.create_default_context(cafile=str(self.certificate))
        headers = {"Authorization": f"Bearer {self.network.token(who)}"}
        return WebSocketProvider(
            f"wss://127.0.0.1:{self.port}",
            websocket_kwargs={"ssl": context, "additional_headers": headers},
        )


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("served") / "network") as running:
        yield running


@pytest.fixture(scope="module")
def door(network: RunningNetwork) -> Iterator[Door]:
    with BooksProcess(network) as books:
        served = Door(network, books)
        yield served
        served.stop()


class Payer:
    """Pays a customer of bank B from bank A, and waits until the web3 server has seen the
    payment.
    """

    def __init__(self, door: Door) -> None:
        network = door.network
        network.fund(network.account("bank-a"), "1000.00")
        self.provider = tallystick.web3.Provider(
            network.folder, network.signer("bank-a"), network.token("bank-a")
        )
        self.w3 = Web3(self.provider)
        self.address = self.provider.assets["USD"]
        signer = LocalSigner.generate()
        network.open_account("bank-b", signer)
        self.payee = Web3.to_checksum_address(signer.address)
        self._heard = door.web3("regulator")

    def pay(self, amount: int) -> Any:
        usd = self.w3.eth.contract(self.address, abi=tallystick.web3.ERC20)
        sent = usd.functions.transfer(self.payee, amount).transact()
        receipt = self.w3.eth.wait_for_transaction_receipt(sent)
        while self._heard.eth.block_number < receipt["blockNumber"]:
            pass
        return receipt


@pytest.fixture(scope="module")
def payer(door: Door) -> Iterator[Payer]:
    made = Payer(door)
    yield made
    made.provider.close()


def test_every_method_that_libraries_and_wallets_call_is_answered(door: Door, payer: Payer) -> None:
    receipt, w3 = payer.pay(5), door.web3("regulator")
    sent, payee = receipt["transactionHash"], payer.payee
    assert w3.is_connected()
    assert w3.client_version.startswith("tallystick/")
    assert w3.eth.chain_id == int(w3.net.version) == payer.w3.eth.chain_id
    assert (w3.eth.gas_price, w3.eth.max_priority_fee, w3.eth.get_balance(payee)) == (0, 0, 0)
    assert (w3.eth.syncing, list(w3.eth.accounts)) == (False, [])
    assert w3.eth.fee_history(2, "latest", [50])["baseFeePerGas"] == [0, 0, 0]
    assert w3.eth.get_code(payer.address) != w3.eth.get_code(payee) == b""
    assert w3.eth.get_transaction_count(payee) > 0
    assert w3.eth.get_transaction_receipt(sent) == receipt
    transaction = w3.eth.get_transaction(sent)
    assert (transaction["hash"], transaction["to"]) == (sent, payer.address)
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


def test_a_batch_is_answered_in_its_order(door: Door, payer: Payer) -> None:
    w3 = door.web3("bank-a")
    with w3.batch_requests() as batch:
        batch.add(w3.eth.get_block(0))
        batch.add(w3.eth.get_block("latest"))
        first, last = batch.execute()
    assert first["number"] == 0  # type: ignore[call-overload]
    assert last["number"] > 0  # type: ignore[call-overload]


def test_a_caller_sees_what_his_token_may_read(door: Door, payer: Payer) -> None:
    receipt = payer.pay(6)
    for who, sees in (("bank-a", True), ("bank-b", True), ("bank-c", False)):
        w3 = door.web3(who)
        usd = w3.eth.contract(payer.address, abi=tallystick.web3.ERC20)
        logs = usd.events.Transfer().get_logs(from_block=receipt["blockNumber"])
        assert (len(logs) == 1) is sees
    with pytest.raises(Web3RPCError, match="does not belong"):
        usd.functions.balanceOf(payer.payee).call()
    kwargs = {"verify": str(door.certificate)}
    spoiled = Web3(HTTPProvider(door.url("bank-a")[:-5] + "AAAAA", request_kwargs=kwargs))
    with pytest.raises(HTTPError, match="401"):
        spoiled.eth.get_block("latest")


def test_filters_go_on_after_a_restart(door: Door, payer: Payer) -> None:
    w3 = door.web3("bank-b")
    usd = w3.eth.contract(payer.address, abi=tallystick.web3.ERC20)
    heard = usd.events.Transfer().create_filter(
        from_block="latest", argument_filters={"to": payer.payee}
    )
    blocks = w3.eth.filter("latest")
    payer.pay(11)
    assert [each["args"]["value"] for each in heard.get_new_entries()] == [11]
    assert heard.get_new_entries() == []
    door.stop()
    door.start()
    payer.pay(12)
    values = [each["args"]["value"] for each in heard.get_new_entries()]
    assert values == [
        11,
        12,
    ]  # events from before the restart are delivered again, and none is lost
    assert len(blocks.get_new_entries()) >= 2
    assert w3.eth.uninstall_filter(heard.filter_id)
    with pytest.raises(Web3RPCError, match="filter not found"):
        heard.get_new_entries()


async def test_subscriptions_lose_nothing_over_a_restart(door: Door, payer: Payer) -> None:
    """The client listens with `async for`, as in the web3.py manual, and resubscribes from the last
    block that it saw.
    """
    values: list[int] = []
    heights = [payer.w3.eth.block_number]

    async def hear(context: Any) -> None:
        log = context.result
        values.append(int.from_bytes(log["data"]))
        heights.append(log["blockNumber"])

    async def listen() -> None:
        async for w3 in AsyncWeb3(door.listener("bank-b")):
            logs = {"address": payer.address, "fromBlock": hex(heights[-1] + 1)}
            with suppress(ConnectionClosed, PersistentConnectionClosedOK):
                await w3.subscription_manager.subscribe(EthSubscription(("logs", logs), hear))
                await w3.subscription_manager.handle_subscriptions(run_forever=True)

    listening = asyncio.create_task(listen())
    for amount in (21, 22, 23):
        await asyncio.to_thread(payer.pay, amount)
        if amount == 21:
            async with asyncio.timeout(120):
                while not values:
                    await asyncio.sleep(0.01)
            await asyncio.to_thread(door.stop)
            await asyncio.to_thread(payer.w3.eth.get_block, "latest")
            await asyncio.to_thread(door.start)
    async with asyncio.timeout(120):
        while len(values) < 3:
            await asyncio.sleep(0.01)
    listening.cancel()
    await asyncio.wait([listening])
    assert values == [21, 22, 23]


async def test_new_blocks_are_told_until_nobody_wants_them(door: Door) -> None:
    async with AsyncWeb3(door.listener("regulator")) as w3:
        id_ = await w3.eth.subscribe("newHeads")
        heads = []
        async for message in w3.socket.process_subscriptions():
            heads.append(message["result"])
            if len(heads) == 3:
                break
        first, *_, last = (head["number"] for head in heads)
        assert last == first + 2
        assert heads[1]["parentHash"] == heads[0]["hash"]
        assert await w3.eth.unsubscribe(id_)
        assert await w3.is_connected()


def test_a_page_of_another_site_may_ask_with_a_token(door: Door, tmp_path: Path) -> None:
    import http.client

    context = ssl.create_default_context(cafile=str(door.certificate))
    connection = http.client.HTTPSConnection("127.0.0.1", door.port, context=context)
    path = "/" + door.network.token("bank-a")
    connection.request("OPTIONS", path, headers={"Origin": "https://app.example"})
    answer = connection.getresponse()
    answer.read()
    assert (answer.status, answer.headers["Access-Control-Allow-Origin"]) == (204, "*")
    assert answer.headers["Access-Control-Allow-Credentials"] is None
    body = json.dumps({"jsonrpc": "2.0", "id": 7, "method": "eth_blockNumber"})
    connection.request("POST", path, body, {"Content-Type": "application/json"})
    assert json.loads(connection.getresponse().read())["id"] == 7
