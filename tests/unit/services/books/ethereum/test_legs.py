"""Each leg that moved money is one `Transfer` event, which the web3 provider can verify."""

from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.json_objects import ZERO_ADDRESS
from tallystick.network.ethereum.ledger_port import LogQuery
from tallystick.network.ethereum.methods import MethodDispatcher
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.services.books.ethereum import ledger_reads
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.response_checks import Checker
from tallystick.wallet.web3.verified_reads import VerifiedReads
from tests.books.ledgers import BIRCH, load_books
from tests.books.settlement import shared_settlement_scenario
from tests.unit.network.proofs.offsetting_ledger import get_offsetting_ledger
from tests.unit.services.books.ethereum.ledger_reads import EVERYTHING, read_ledger

FULL_RANGE = {"fromBlock": "0x0", "toBlock": "latest"}


@pytest.fixture
async def books(database: Database) -> Books:
    return await load_books(database, shared_settlement_scenario().fake_ledger)


def transaction_hash(name: str) -> str:
    scenario = shared_settlement_scenario()
    position = scenario.places[name]
    return (
        "0x"
        + OUTCOME.decode(
            scenario.fake_ledger.blocks[position.height - 1].outcomes[position.index]
        ).digest.hex()
    )


class RpcHarness:
    """The books service's JSON-RPC methods for one viewer, and a provider that verifies them."""

    def __init__(self, books: Books, viewer: Viewer) -> None:
        genesis = shared_settlement_scenario().fake_ledger.genesis
        self._books, self._viewer = books, viewer
        self._methods = MethodDispatcher(AssetRegistry(genesis), "test", bytes)
        self.forged: dict[str, Any] = {}
        wallet, owners = (
            SimpleNamespace(checker=Checker(genesis)),
            SimpleNamespace(check=self._check_owner),
        )
        self.proven = VerifiedReads(wallet, self, owners, AssetRegistry(genesis))

    async def call_method(self, method: str, params: Any, **_: Any) -> Any:
        return self.forged.get(method) or await self._books.run_query(
            lambda snapshot: self._methods.dispatch(
                LedgerReads(snapshot, self._viewer, DigestCache()), method, params
            )
        )

    async def _check_owner(self, account: bytes, address: bytes) -> None:
        if (
            await read_ledger(self._books, EVERYTHING, "find_address_holder", address)
        ).account != account:
            raise Untrusted("another account's address")

    async def fetch_log_amounts(self, name: str) -> list[int] | None:
        receipt = await self.call_method("eth_getTransactionReceipt", [transaction_hash(name)])
        return receipt and [int(log["data"], 16) for log in receipt["logs"]]


async def test_events_sum_to_balances_and_supply(books: Books, monkeypatch: Any) -> None:
    scenario = shared_settlement_scenario()
    height = len(scenario.fake_ledger.blocks)
    legs = await read_ledger(books, EVERYTHING, "transfers", LogQuery(0, height))
    positions = [(leg.height, leg.log_index) for leg in legs]
    assert positions == sorted(set(positions))
    net = Counter[tuple[bytes, str]]()
    for leg in legs:
        net[ZERO_ADDRESS if leg.issued else leg.payer, leg.asset] -= leg.amount_minor
        net[leg.payee, leg.asset] += leg.amount_minor
    reserved = {(scenario.alice, "USD"): 33_00 + 800_00, (scenario.carol, "EUR"): 50_00}
    for asset, supply in (("USD", 15_500_00), ("EUR", 16_000_00)):
        assert await read_ledger(books, EVERYTHING, "supply_minor", asset, height) == supply
        assert net[ZERO_ADDRESS, asset] == -supply
        for person in scenario.people:
            holder = await read_ledger(books, EVERYTHING, "find_address_holder", person.account)
            balance = await read_ledger(books, EVERYTHING, "balance_minor", holder, asset, height)
            assert net[holder.address, asset] == balance + reserved.get((person, asset), 0)
    for side in ("payer", "payee"):
        for address in {getattr(leg, side) for leg in legs}:
            query = LogQuery(0, height, **{f"{side}s": frozenset({address})})
            expected = [
                candidate
                for candidate in legs
                if getattr(candidate, side) == address
                and not (candidate.issued and side == "payer")
            ]
            assert await read_ledger(books, EVERYTHING, "transfers", query) == expected
    monkeypatch.setattr(ledger_reads, "LOGS_MAX", 3)
    wide_height = scenario.places["wide"].height
    assert (
        len(await read_ledger(books, EVERYTHING, "transfers", LogQuery(wide_height, wide_height)))
        == 16
    )


async def test_customer_sees_only_own_payment_legs_and_generic_reason(books: Books) -> None:
    scenario = shared_settlement_scenario()
    alice, shop = (
        RpcHarness(books, Viewer("a customer", accounts=frozenset({holder.account})))
        for holder in (scenario.alice, scenario.shop)
    )
    names = "split", "captured", "open", "held", "declined", "first_side", "unendorsed", "seized"
    assert [await alice.fetch_log_amounts(name) for name in names] == [
        [90_00, 10_00, 5_00],
        [95_00],
        None,
        None,
        [],
        [55_00],
        None,
        [100_00],
    ]
    assert [await shop.fetch_log_amounts(name) for name in names] == [
        [10_00, 5_00],
        [95_00],
        *[None] * 6,
    ]
    reasons = {
        (await alice.call_method("eth_getTransactionReceipt", [transaction_hash(name)]))[
            "revertReason"
        ]
        for name in ("declined", "hit", "bounced")
    }
    assert [b"(DECLINED)" in bytes.fromhex(reason[2:]) for reason in reasons] == [True]


async def test_provider_verifies_results_and_refuses_forged_legs(books: Books) -> None:
    for viewer in (Viewer("a bank", participant=BIRCH), EVERYTHING):
        service = RpcHarness(books, viewer)
        logs = await service.call_method("eth_getLogs", [FULL_RANGE])
        assert await service.proven.get_logs([FULL_RANGE]) == logs
    for name in ("split", "unfunded", "captured", "matched", "redeemed", "seized", "declined"):
        block = [hex(shared_settlement_scenario().places[name].height), True]
        result = await service.call_method("eth_getBlockReceipts", block[:1])
        assert await service.proven.get_block_receipts(block[:1]) == result != []
        result = await service.call_method("eth_getBlockByNumber", block)
        assert await service.proven.get_block("eth_getBlockByNumber", block) == result
    first, second, _ = (log for log in logs if log["transactionHash"] == transaction_hash("split"))
    (side,) = (log for log in logs if log["transactionHash"] == transaction_hash("first_side"))
    for forged in (
        [second, second],
        [second | {"logIndex": first["logIndex"]}],
        [second | {"logIndex": hex(3 << 16)}],
        [side | {"logIndex": side["transactionIndex"]}],
    ):
        service.forged["eth_getLogs"] = forged
        with pytest.raises(Untrusted):
            await service.proven.get_logs([FULL_RANGE])


async def test_netted_payments_each_have_one_gross_event(database: Database) -> None:
    fake_ledger = get_offsetting_ledger().scenario.fake_ledger
    books = await load_books(database, fake_ledger)
    height = next(
        get_offsetting_ledger().iter_receipts(get_offsetting_ledger().holders["alder"])
    ).outcome.height
    payments = await read_ledger(books, EVERYTHING, "list_payments_in_block", height)
    assert [(payment.index, payment.amount_minor) for payment in payments] == [
        (2, 50_00),
        (3, 50_00),
    ]
    assert await read_ledger(books, EVERYTHING, "transfers", LogQuery(height, height)) == payments
