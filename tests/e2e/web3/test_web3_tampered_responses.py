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
from localnet.waiting import wait_until
from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.errors import REFUSED, REVERTED
from tallystick.network.ethereum.methods import MethodDispatcher
from tallystick.testing import RunningNetwork
from tests.books.process import BooksProcess
from tests.books.tampering_proxy import (
    TamperingProxy,
    falsify_at_path,
    leave_unchanged,
    list_scalar_paths,
)
from tests.e2e.web3.customers import create_customer, create_paying_customer

VERIFIED_METHODS = {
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
    "tallystick_holder",
    "tallystick_payee",
    "tallystick_payer",
    "tallystick_proofs",
}
"""Methods whose responses are verified against receipts and nodes."""
UNVERIFIED_METHODS = {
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


def test_every_books_service_method_has_a_trust_classification(network: RunningNetwork) -> None:
    methods = MethodDispatcher(AssetRegistry(network.file.genesis), "", bytes)
    assert set(methods.ledger_handlers) == VERIFIED_METHODS | set(UNVERIFIED_METHODS)
    assert not VERIFIED_METHODS & set(UNVERIFIED_METHODS)


@pytest.fixture(scope="module")
def malicious_books(network: RunningNetwork, books: BooksProcess) -> Iterator[TamperingProxy]:
    keys: Path = network.folder / "books" / "keys"
    url = network.file.books[0].url
    with TamperingProxy(url, keys / "tls.crt", keys / "tls.key") as proxy:
        yield proxy


class ShopApp:
    """A shop that reads and a customer that pays, both through the malicious books service."""

    def __init__(self, network: RunningNetwork, malicious_books: TamperingProxy) -> None:
        (books,) = network.file.books
        file = replace(
            network.file, books=(replace(books, url=f"https://127.0.0.1:{malicious_books.port}"),)
        )
        self.file = file
        self.shop = tallystick.web3.Provider(file, token=network.token("bank-b"))
        key, token = network.signer("bank-a"), network.token("bank-a")
        self.customer = tallystick.web3.Provider(file, key, token=token)
        self.payee = create_paying_customer(network)
        self.usd = self.shop.assets["USD"]

    def pay(self, amount: int) -> Any:
        """Pay, wait until the payment is indexed, and return the customer's receipt."""
        w3 = Web3(self.customer)
        usd = w3.eth.contract(self.usd, abi=tallystick.web3.ERC20)
        tx_hash = usd.functions.transfer(self.payee, amount).transact()
        Web3(self.shop).eth.wait_for_transaction_receipt(tx_hash)
        return w3.eth.wait_for_transaction_receipt(tx_hash)

    def ask(self, method: str, *params: Any) -> Any:
        """Return the JSON result of a request, or None on error."""
        try:
            response: dict[str, Any] = dict(self.shop.make_request(method, params))  # type: ignore[arg-type]
        except ConnectionError:
            return None
        return response.get("result")


@pytest.fixture(scope="module")
def app(network: RunningNetwork, malicious_books: TamperingProxy) -> Iterator[ShopApp]:
    shop_app = ShopApp(network, malicious_books)
    yield shop_app
    shop_app.shop.close()
    shop_app.customer.close()


def build_queries(app: ShopApp) -> dict[str, tuple[Any, ...]]:
    """Return one query of each kind about a payment of 12.50, requesting full objects."""
    receipt = app.pay(1250)
    digest, block = receipt["transactionHash"].to_0x_hex(), hex(receipt["blockNumber"])
    log_filter = {"fromBlock": block, "toBlock": block, "address": app.usd}
    return {
        "eth_getTransactionReceipt": (digest,),
        "eth_getTransactionByHash": (digest,),
        "eth_getLogs": (log_filter,),
        "eth_getBlockByNumber": (block, True),
        "eth_getBlockByHash": (receipt["blockHash"].to_0x_hex(), True),
        "eth_getBlockReceipts": (block,),
    }


def test_falsified_payment_and_block_fields_are_detected(
    app: ShopApp, malicious_books: TamperingProxy
) -> None:
    tampered_count = 0
    for method, params in build_queries(app).items():
        malicious_books.tamper = leave_unchanged
        genuine = app.ask(method, *params)
        assert genuine, method
        sample = genuine[0] if isinstance(genuine, list) else genuine
        for path in list_scalar_paths(sample):

            def tamper(_: str, request: Any, response: Any, path: tuple[str, ...] = path) -> Any:
                nonlocal tampered_count
                if request["method"] != method or not response.get("result"):  # noqa: B023
                    return response
                tampered_count += 1
                return response | {"result": falsify_at_path(response["result"], path)}

            malicious_books.tamper = tamper
            assert app.ask(method, *params) in (genuine, None), (method, path)
    assert tampered_count > 100


def test_duplicated_or_invented_payments_are_rejected(
    app: ShopApp, malicious_books: TamperingProxy
) -> None:
    malicious_books.tamper = leave_unchanged
    queries = build_queries(app)
    for method in ("eth_getLogs", "eth_getBlockReceipts"):
        malicious_books.tamper = lambda _, __, response: (
            response
            | (
                {"result": response["result"] * 2}
                if isinstance(response.get("result"), list)
                else {}
            )
        )
        assert app.ask(method, *queries[method]) is None
    unknown_hash = "0x" + "ab" * 32
    (digest,) = queries["eth_getTransactionReceipt"]
    for method in ("eth_getTransactionReceipt", "eth_getTransactionByHash"):
        malicious_books.tamper = leave_unchanged
        genuine = app.ask(method, digest)
        malicious_books.tamper = lambda _, asked, response, genuine=genuine: (
            response | {"result": genuine} if unknown_hash in asked["params"] else response
        )
        assert app.ask(method, unknown_hash) is None


def test_indirect_queries_do_not_trust_books_service(
    app: ShopApp, malicious_books: TamperingProxy
) -> None:
    malicious_books.tamper = leave_unchanged
    queries = build_queries(app)
    (log,) = app.ask("eth_getLogs", *queries["eth_getLogs"])
    filter_ = app.ask("eth_newFilter", {"address": app.usd, "fromBlock": log["blockNumber"]})
    block = app.ask("eth_getBlockByNumber", *queries["eth_getBlockByNumber"])
    receipts = app.ask("eth_getBlockReceipts", *queries["eth_getBlockReceipts"])
    forged_results = {
        "eth_getFilterLogs": [log | {"data": "0x" + "ff" * 32}],
        "eth_getTransactionByBlockNumberAndIndex": block["transactions"][0],
        "eth_getBlockByNumber": block | {"number": "0xffffff"},
        "eth_getBlockReceipts": receipts,
    }
    malicious_books.tamper = lambda _, request, response: (
        {"result": forged_results[request["method"]]}
        if request["method"] in forged_results
        else response
    )
    assert app.ask("eth_getFilterLogs", filter_) == [log]
    assert app.ask("eth_getTransactionByBlockNumberAndIndex", "0x1", "0x0") is None
    assert app.ask("eth_getBlockByNumber", "latest", True) is None
    assert app.ask("eth_getBlockReceipts", "0x1") is None


def test_event_of_another_payee_is_rejected(
    app: ShopApp, malicious_books: TamperingProxy, network: RunningNetwork
) -> None:
    """The books service returns a genuine event of another payee to a query for the shop's incoming
    payments.
    """
    malicious_books.tamper = leave_unchanged
    payee_topic = "0x" + app.payee[2:].lower().rjust(64, "0")
    app.payee, payee = create_customer(network), app.payee
    block = hex(app.pay(77)["blockNumber"])
    app.payee = payee
    block_filter = {"fromBlock": block, "toBlock": block}
    (log,) = app.ask("eth_getLogs", block_filter)
    malicious_books.tamper = lambda _, request, response: (
        response | {"result": [log]} if request["method"] == "eth_getLogs" else response
    )
    assert app.ask("eth_getLogs", block_filter) == [log]
    assert app.ask("eth_getLogs", block_filter | {"topics": [None, None, payee_topic]}) is None


def test_balance_comes_from_node_proofs(app: ShopApp, malicious_books: TamperingProxy) -> None:
    malicious_books.tamper = leave_unchanged
    app.pay(5)
    call = {"to": app.usd, "data": "0x70a08231" + app.payee[2:].lower().rjust(64, "0")}
    genuine = app.ask("eth_call", call, "latest")
    malicious_books.tamper = lambda _, request, response: (
        response | {"result": "0x" + "ff" * 32} if request["method"] == "eth_call" else response
    )
    assert int(genuine, 16) > 0
    assert app.ask("eth_call", call, "latest") == genuine


def test_filter_rejects_repeated_events_and_skipped_blocks(
    app: ShopApp, malicious_books: TamperingProxy
) -> None:
    malicious_books.tamper = lambda _, request, response: (
        response | {"result": "0x00"} if request["method"] == "eth_newFilter" else response
    )
    filter_ = app.ask("eth_newFilter", {"address": app.usd})
    malicious_books.tamper = leave_unchanged
    receipt = app.pay(33)
    events = wait_until(lambda: app.ask("eth_getFilterChanges", filter_))
    assert [int(event["data"], 16) for event in events] == [33]
    for forged in (
        {"height": hex(receipt["blockNumber"] + 10**6), "found": []},
        {"height": hex(receipt["blockNumber"] + 1), "found": events},
    ):
        malicious_books.tamper = lambda _, asked, response, forged=forged: (
            response | {"result": forged} if asked["method"] == "tallystick_changes" else response
        )
        assert app.ask("eth_getFilterChanges", filter_) is None
    malicious_books.tamper = lambda _, request, response: (
        response | {"result": "0xffffff"} if request["method"] == "eth_blockNumber" else response
    )
    assert app.ask("eth_blockNumber") is None
    malicious_books.tamper = leave_unchanged
    app.pay(34)
    events = wait_until(lambda: app.ask("eth_getFilterChanges", filter_))
    assert [int(event["data"], 16) for event in events] == [34]


def test_lookup_is_retried_when_books_lack_new_account(
    app: ShopApp, malicious_books: TamperingProxy, network: RunningNetwork
) -> None:
    """The service is honest, but one block behind on the first payer and payee lookups. Explicit
    `gas` skips estimation.
    """
    pending_errors = {"tallystick_payer": REFUSED, "tallystick_payee": REVERTED}
    malicious_books.tamper = lambda _, request, response: (
        {
            "error": {
                "code": pending_errors.pop(request["method"]),
                "message": "There is no such account.",
            }
        }
        if request["method"] in pending_errors
        else response
    )
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(app.file, key, token=token) as provider:
        w3 = Web3(provider)
        usd = w3.eth.contract(app.usd, abi=tallystick.web3.ERC20)
        tx_hash = usd.functions.transfer(app.payee, 5).transact({"gas": 21000})
        assert w3.eth.wait_for_transaction_receipt(tx_hash)["status"] == 1
    assert not pending_errors


@pytest.mark.parametrize("method", ["tallystick_payee", "tallystick_payer"])
@pytest.mark.parametrize("field", ["account", "address"])
def test_substituted_payee_or_payer_is_rejected(
    app: ShopApp, malicious_books: TamperingProxy, network: RunningNetwork, method: str, field: str
) -> None:
    """The books service substitutes bank C for the payee, or for the payer whose address an app
    displays.
    """
    malicious_books.tamper = leave_unchanged
    thief = "0x" + network.account("bank-c").hex()
    malicious_books.tamper = lambda _, request, response: (
        response | {"result": response["result"] | {field: thief}}
        if request["method"] == method
        else response
    )
    key, token = network.signer("bank-a"), network.token("bank-a")
    with tallystick.web3.Provider(app.file, key, token=token) as provider:
        w3 = Web3(provider)
        usd = w3.eth.contract(provider.assets["USD"], abi=tallystick.web3.ERC20)
        with pytest.raises(Web3Exception, match="do not confirm"):
            usd.functions.transfer(app.payee, 5).transact({"gas": 21000})
    with network.blocking_wallet("bank-c") as wallet:
        assert not wallet.balance().amounts
