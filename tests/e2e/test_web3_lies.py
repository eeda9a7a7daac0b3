"""If the books service falsifies any response field, a web3.py app gets the truth or an error, and
pays the intended payee.

The tests cover every method and every field of the real responses, so a new one must be classified
here.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from web3 import Web3
from web3.exceptions import Web3Exception

import tallystick.web3
from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import REFUSED, REVERTED
from tallystick.network.ethereum.methods import Methods
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.liar import Liar, changed, lies_about, truth
from tests.books.process import BooksProcess

PROVEN = {
    "eth_blockNumber",
    "eth_call",
    "eth_getBlockByHash",
    "eth_getBlockByNumber",
    "eth_getBlockReceipts",
    "eth_getFilterLogs",
    "eth_getLogs",
    "eth_getTransactionByHash",
    "eth_getTransactionReceipt",
    "tallystick_changes",
    "tallystick_payee",
    "tallystick_payer",
    "tallystick_proofs",
}
"""Methods whose responses are verified against receipts and nodes."""
HARMLESS = {
    "eth_estimateGas": "nothing costs anything, and what is refused here was not paid",
    "eth_feeHistory": "nothing costs anything",
    "eth_getBalance": "there is no native currency",
    "eth_getCode": "a contract's address follows from the asset's code",
    "eth_getTransactionCount": "a provider gives its own numbers; of an earlier block it is only a time",
    "eth_newBlockFilter": "a provider makes its own filters",
    "eth_newFilter": "a provider makes its own filters, once the books have taken the question",
    "eth_getFilterChanges": "a provider keeps the position, and asks for tallystick_changes",
    "eth_uninstallFilter": "a provider ends its own filters",
    "tallystick_assets": "a contract's address follows from the asset's code",
    "tallystick_opened": "nodes look there themselves",
}
"""Methods whose responses can safely be trusted without verification, with the reason."""


def test_every_method_that_reads_the_books_is_known_here(network: RunningNetwork) -> None:
    methods = Methods(Assets(network.file.genesis), "", bytes)
    assert set(methods.reading) == PROVEN | set(HARMLESS)
    assert not PROVEN & set(HARMLESS)


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("lies") / "network") as running:
        running.fund(running.account("bank-a"), "1000.00")
        yield running


@pytest.fixture(scope="module")
def liar(network: RunningNetwork) -> Iterator[Liar]:
    keys: Path = network.folder / "books" / "keys"
    url = network.file.books[0].url
    with BooksProcess(network), Liar(url, keys / "tls.crt", keys / "tls.key") as running:
        yield running


class App:
    """A shop that reads and a customer that pays, both through the malicious books service."""

    def __init__(self, network: RunningNetwork, liar: Liar) -> None:
        (books,) = network.file.books
        file = replace(network.file, books=(replace(books, url=f"https://127.0.0.1:{liar.port}"),))
        self.file = file
        self.shop = tallystick.web3.Provider(file, token=network.token("bank-b"))
        key, token = network.signer("bank-a"), network.token("bank-a")
        self.customer = tallystick.web3.Provider(file, key, token=token)
        signer = LocalSigner.generate()
        network.open_account("bank-b", signer)
        self.payee = Web3.to_checksum_address(signer.address)
        self.usd = self.shop.assets["USD"]

    def pay(self, amount: int) -> Any:
        """Pay, wait until the payment is indexed, and return the customer's receipt."""
        w3 = Web3(self.customer)
        usd = w3.eth.contract(self.usd, abi=tallystick.web3.ERC20)
        sent = usd.functions.transfer(self.payee, amount).transact()
        Web3(self.shop).eth.wait_for_transaction_receipt(sent)
        return w3.eth.wait_for_transaction_receipt(sent)

    def ask(self, method: str, *params: Any) -> Any:
        """Return the JSON result of a request, or None on error."""
        try:
            answer: dict[str, Any] = dict(self.shop.make_request(method, params))  # type: ignore[arg-type]
        except ConnectionError:
            return None
        return answer.get("result")


@pytest.fixture(scope="module")
def app(network: RunningNetwork, liar: Liar) -> Iterator[App]:
    made = App(network, liar)
    yield made
    made.shop.close()
    made.customer.close()


def questions(app: App) -> dict[str, tuple[Any, ...]]:
    """Return one query of each kind about a payment of 12.50, requesting full objects."""
    paid = app.pay(1250)
    digest, block = paid["transactionHash"].to_0x_hex(), hex(paid["blockNumber"])
    logs = {"fromBlock": block, "toBlock": block, "address": app.usd}
    return {
        "eth_getTransactionReceipt": (digest,),
        "eth_getTransactionByHash": (digest,),
        "eth_getLogs": (logs,),
        "eth_getBlockByNumber": (block, True),
        "eth_getBlockByHash": (paid["blockHash"].to_0x_hex(), True),
        "eth_getBlockReceipts": (block,),
    }


def test_no_field_of_a_payment_or_a_block_is_the_books_word(app: App, liar: Liar) -> None:
    told = 0
    for method, params in questions(app).items():
        liar.lie = truth
        true = app.ask(method, *params)
        assert true, method
        first = true[0] if isinstance(true, list) else true
        for path in lies_about(first):

            def lie(_: str, asked: Any, answer: Any, path: tuple[str, ...] = path) -> Any:
                nonlocal told
                if asked["method"] != method or not answer.get("result"):  # noqa: B023
                    return answer
                told += 1
                return answer | {"result": changed(answer["result"], path)}

            liar.lie = lie
            assert app.ask(method, *params) in (true, None), (method, path)
    assert told > 100


def test_no_payment_is_told_that_never_was_or_once_more(app: App, liar: Liar) -> None:
    liar.lie = truth
    asked = questions(app)
    for method in ("eth_getLogs", "eth_getBlockReceipts"):
        liar.lie = lambda _, __, answer: (
            answer
            | ({"result": answer["result"] * 2} if isinstance(answer.get("result"), list) else {})
        )
        assert app.ask(method, *asked[method]) is None
    never = "0x" + "ab" * 32
    (digest,) = asked["eth_getTransactionReceipt"]
    for method in ("eth_getTransactionReceipt", "eth_getTransactionByHash"):
        liar.lie = truth
        genuine = app.ask(method, digest)
        liar.lie = lambda _, asked, answer, genuine=genuine: (
            answer | {"result": genuine} if never in asked["params"] else answer
        )
        assert app.ask(method, never) is None


def test_no_other_way_of_asking_gives_the_books_word(app: App, liar: Liar) -> None:
    liar.lie = truth
    asked = questions(app)
    (log,) = app.ask("eth_getLogs", *asked["eth_getLogs"])
    filter_ = app.ask("eth_newFilter", {"address": app.usd, "fromBlock": log["blockNumber"]})
    block = app.ask("eth_getBlockByNumber", *asked["eth_getBlockByNumber"])
    receipts = app.ask("eth_getBlockReceipts", *asked["eth_getBlockReceipts"])
    told = {
        "eth_getFilterLogs": [log | {"data": "0x" + "ff" * 32}],
        "eth_getTransactionByBlockNumberAndIndex": block["transactions"][0],
        "eth_getBlockByNumber": block | {"number": "0xffffff"},
        "eth_getBlockReceipts": receipts,
    }
    liar.lie = lambda _, asked, answer: (
        {"result": told[asked["method"]]} if asked["method"] in told else answer
    )
    assert app.ask("eth_getFilterLogs", filter_) == [log]
    assert app.ask("eth_getTransactionByBlockNumberAndIndex", "0x1", "0x0") is None
    assert app.ask("eth_getBlockByNumber", "latest", True) is None
    assert app.ask("eth_getBlockReceipts", "0x1") is None


def test_an_event_of_somebody_elses_payment_is_none_of_ours(
    app: App, liar: Liar, network: RunningNetwork
) -> None:
    """The books service returns a genuine event of another payee to a query for the shop's incoming
    payments.
    """
    liar.lie = truth
    ours = "0x" + app.payee[2:].lower().rjust(64, "0")
    other = LocalSigner.generate()
    network.open_account("bank-b", other)
    app.payee, payee = Web3.to_checksum_address(other.address), app.payee
    block = hex(app.pay(77)["blockNumber"])
    app.payee = payee
    everything = {"fromBlock": block, "toBlock": block}
    (log,) = app.ask("eth_getLogs", everything)
    liar.lie = lambda _, asked, answer: (
        answer | {"result": [log]} if asked["method"] == "eth_getLogs" else answer
    )
    assert app.ask("eth_getLogs", everything) == [log]
    assert app.ask("eth_getLogs", everything | {"topics": [None, None, ours]}) is None


def test_a_balance_is_what_the_nodes_prove(app: App, liar: Liar) -> None:
    liar.lie = truth
    app.pay(5)
    call = {"to": app.usd, "data": "0x70a08231" + app.payee[2:].lower().rjust(64, "0")}
    true = app.ask("eth_call", call, "latest")
    liar.lie = lambda _, asked, answer: (
        answer | {"result": "0x" + "ff" * 32} if asked["method"] == "eth_call" else answer
    )
    assert int(true, 16) > 0
    assert app.ask("eth_call", call, "latest") == true


def test_a_filter_hears_each_event_once_and_passes_over_no_block(app: App, liar: Liar) -> None:
    liar.lie = lambda _, asked, answer: (
        answer | {"result": "0x00"} if asked["method"] == "eth_newFilter" else answer
    )
    filter_ = app.ask("eth_newFilter", {"address": app.usd})
    liar.lie = truth
    paid = app.pay(33)
    while not (found := app.ask("eth_getFilterChanges", filter_)):
        pass
    assert [int(each["data"], 16) for each in found] == [33]
    for lie in (
        {"height": hex(paid["blockNumber"] + 10**6), "found": []},
        {"height": hex(paid["blockNumber"] + 1), "found": found},
    ):
        liar.lie = lambda _, asked, answer, lie=lie: (
            answer | {"result": lie} if asked["method"] == "tallystick_changes" else answer
        )
        assert app.ask("eth_getFilterChanges", filter_) is None
    liar.lie = lambda _, asked, answer: (
        answer | {"result": "0xffffff"} if asked["method"] == "eth_blockNumber" else answer
    )
    assert app.ask("eth_blockNumber") is None
    liar.lie = truth
    app.pay(34)
    while not (found := app.ask("eth_getFilterChanges", filter_)):
        pass
    assert [int(each["data"], 16) for each in found] == [34]


def test_books_that_lack_a_new_account_are_asked_again(
    app: App, liar: Liar, network: RunningNetwork
) -> None:
    """The service is honest, but one block behind on the first payer and payee lookups. Explicit
    `gas` skips estimation.
    """
    lacking = {"tallystick_payer": REFUSED, "tallystick_payee": REVERTED}
    liar.lie = lambda _, asked, answer: (
        {"error": {"code": lacking.pop(asked["method"]), "message": "There is no such account."}}
        if asked["method"] in lacking
        else answer
    )
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(app.file, key, token=token) as provider:
        w3 = Web3(provider)
        usd = w3.eth.contract(app.usd, abi=tallystick.web3.ERC20)
        sent = usd.functions.transfer(app.payee, 5).transact({"gas": 21000})
        assert w3.eth.wait_for_transaction_receipt(sent)["status"] == 1
    assert not lacking


@pytest.mark.parametrize("method", ["tallystick_payee", "tallystick_payer"])
@pytest.mark.parametrize("field", ["account", "address"])
def test_whoever_is_paid_is_the_one_who_was_meant(
    app: App, liar: Liar, network: RunningNetwork, method: str, field: str
) -> None:
    """The books service substitutes bank C for the payee, or for the payer whose address an app
    displays.
    """
    liar.lie = truth
    thief = "0x" + network.account("bank-c").hex()
    liar.lie = lambda _, asked, answer: (
        answer | {"result": answer["result"] | {field: thief}}
        if asked["method"] == method
        else answer
    )
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(app.file, key, token=token) as provider:
        w3 = Web3(provider)
        usd = w3.eth.contract(provider.assets["USD"], abi=tallystick.web3.ERC20)
        with pytest.raises(Web3Exception, match="do not confirm"):
            usd.functions.transfer(app.payee, 5).transact({"gas": 21000})
    with network.blocking_wallet("bank-c") as wallet:
        assert not wallet.balance().amounts
