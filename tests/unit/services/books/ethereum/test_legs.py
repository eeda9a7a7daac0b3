"""Each leg that moved money is one `Transfer` event, which the web3 provider can verify."""

from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.json_objects import ZERO_ADDRESS
from tallystick.network.ethereum.ledger_port import LogQuery
from tallystick.network.ethereum.methods import Methods
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.services.books.database import Database
from tallystick.services.books.ethereum import ledger_reads
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.response_checks import Checker
from tallystick.wallet.web3.verified_reads import ProvenReads
from tests.books.ledgers import BIRCH, filled_books
from tests.books.settlement import settlement_town
from tests.unit.network.proofs.test_instruction_proofs import day
from tests.unit.services.books.ethereum.test_ledger_reads import EVERYTHING, ask

WHOLE = {"fromBlock": "0x0", "toBlock": "latest"}


@pytest.fixture
async def books(database: Database) -> Books:
    return await filled_books(database, settlement_town().town)


def hash_of(name: str) -> str:
    made = settlement_town()
    place = made.places[name]
    return (
        "0x" + OUTCOME.decode(made.town.blocks[place.height - 1].outcomes[place.index]).digest.hex()
    )


class Service:
    """The books service's JSON-RPC methods for one viewer, and a provider that verifies them."""

    def __init__(self, books: Books, viewer: Viewer) -> None:
        genesis = settlement_town().town.genesis
        self._books, self._viewer = books, viewer
        self._methods = Methods(Assets(genesis), "test", bytes)
        self.forged: dict[str, Any] = {}
        wallet, owners = (
            SimpleNamespace(checker=Checker(genesis)),
            SimpleNamespace(check=self._owns),
        )
        self.proven = ProvenReads(wallet, self, owners, Assets(genesis))

    async def ask(self, method: str, params: Any, **_: Any) -> Any:
        return self.forged.get(method) or await self._books.ask(
            lambda look: self._methods.answer(
                LedgerReads(look, self._viewer, DigestCache()), method, params
            )
        )

    async def _owns(self, account: bytes, address: bytes) -> None:
        if (await ask(self._books, EVERYTHING, "holder_at", address)).account != account:
            raise Untrusted("another account's address")

    async def amounts(self, name: str) -> list[int] | None:
        receipt = await self.ask("eth_getTransactionReceipt", [hash_of(name)])
        return receipt and [int(log["data"], 16) for log in receipt["logs"]]


async def test_events_add_up_to_balances_and_supply(books: Books, monkeypatch: Any) -> None:
    made = settlement_town()
    height = len(made.town.blocks)
    legs = await ask(books, EVERYTHING, "transfers", LogQuery(0, height))
    places = [(leg.height, leg.log_index) for leg in legs]
    assert places == sorted(set(places))
    net = Counter[tuple[bytes, str]]()
    for leg in legs:
        net[ZERO_ADDRESS if leg.issued else leg.payer, leg.asset] -= leg.amount_minor
        net[leg.payee, leg.asset] += leg.amount_minor
    reserved = {(made.alice, "USD"): 33_00 + 800_00, (made.carol, "EUR"): 50_00}
    for asset, supply in (("USD", 15_500_00), ("EUR", 16_000_00)):
        assert await ask(books, EVERYTHING, "supply_minor", asset, height) == supply
        assert net[ZERO_ADDRESS, asset] == -supply
        for each in made.people:
            holder = await ask(books, EVERYTHING, "holder_at", each.account)
            balance = await ask(books, EVERYTHING, "balance_minor", holder, asset, height)
            assert net[holder.address, asset] == balance + reserved.get((each, asset), 0)
    for side in ("payer", "payee"):
        for address in {getattr(leg, side) for leg in legs}:
            query = LogQuery(0, height, **{f"{side}s": frozenset({address})})
            own = [it for it in legs if getattr(it, side) == address and not (it.issued and side == "payer")]  # fmt: skip
            assert await ask(books, EVERYTHING, "transfers", query) == own
    monkeypatch.setattr(ledger_reads, "LOGS_MAX", 3)
    wide = made.places["wide"].height
    assert len(await ask(books, EVERYTHING, "transfers", LogQuery(wide, wide))) == 16


async def test_a_customer_sees_only_their_legs_and_a_neutral_reason(books: Books) -> None:
    made = settlement_town()
    alice, shop = (
        Service(books, Viewer("a customer", accounts=frozenset({each.account})))
        for each in (made.alice, made.shop)
    )
    names = "split", "captured", "open", "held", "declined", "first_side", "unendorsed", "seized"
    assert [await alice.amounts(name) for name in names] == [
        [90_00, 10_00, 5_00], [95_00], None, None, [], [55_00], None, [100_00],
    ]  # fmt: skip
    assert [await shop.amounts(name) for name in names] == [[10_00, 5_00], [95_00], *[None] * 6]
    reasons = {
        (await alice.ask("eth_getTransactionReceipt", [hash_of(name)]))["revertReason"]
        for name in ("declined", "hit", "bounced")
    }
    assert [b"(DECLINED)" in bytes.fromhex(each[2:]) for each in reasons] == [True]


async def test_the_provider_verifies_every_result_and_refuses_false_legs(books: Books) -> None:
    for viewer in (Viewer("a bank", participant=BIRCH), EVERYTHING):
        service = Service(books, viewer)
        logs = await service.ask("eth_getLogs", [WHOLE])
        assert await service.proven.logs([WHOLE]) == logs
    for name in ("split", "unfunded", "captured", "matched", "redeemed", "seized", "declined"):
        block = [hex(settlement_town().places[name].height), True]
        told = await service.ask("eth_getBlockReceipts", block[:1])
        assert await service.proven.block_receipts(block[:1]) == told != []
        told = await service.ask("eth_getBlockByNumber", block)
        assert await service.proven.block("eth_getBlockByNumber", block) == told
    first, second, _ = (log for log in logs if log["transactionHash"] == hash_of("split"))
    (side,) = (log for log in logs if log["transactionHash"] == hash_of("first_side"))
    for forged in (
        [second, second],
        [second | {"logIndex": first["logIndex"]}],
        [second | {"logIndex": hex(3 << 16)}],
        [side | {"logIndex": side["transactionIndex"]}],
    ):
        service.forged["eth_getLogs"] = forged
        with pytest.raises(Untrusted):
            await service.proven.logs([WHOLE])


async def test_netted_payments_have_one_event_each_for_the_gross_amount(database: Database) -> None:
    town = day().made.town
    books = await filled_books(database, town)
    height = next(day().receipts(day().holders["alder"])).outcome.height
    payments = await ask(books, EVERYTHING, "payments_in", height)
    assert [(each.index, each.amount_minor) for each in payments] == [(2, 50_00), (3, 50_00)]
    assert await ask(books, EVERYTHING, "transfers", LogQuery(height, height)) == payments
