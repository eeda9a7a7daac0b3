"""Receipts, statements and non-inclusion proofs of the transactions from protocol level 4 on."""

from collections.abc import Iterator
from functools import cache
from itertools import combinations
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.json_format import (
    absence_from_bytes,
    absence_to_bytes,
    receipt_from_document,
    receipt_to_document,
    transaction_to_document,
)
from tallystick.network.proofs.non_inclusion import verify_absence
from tallystick.network.proofs.receipts import Receipt, Status
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import postings_to, statement_of, totals_of
from tallystick.network.proofs.statement_verifier import check_statement
from tallystick.network.proofs.verifier import ACCOUNT_KEY, Verifier, verify_receipt
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import KINDS, Appoint, Attest, Redeem, Seize, Subject
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Holder
from tests.books.settlement import ORDER, SettlementTown
from vectors.examples import Network, example_transactions
from vectors.instructions import Cast, genuine_receipts
from vectors.non_inclusion import example_entries, shown_of
from vectors.receipts import ReceiptBuilder

NETWORK = Network()
CAST = Cast(NETWORK)
RECEIPTS = genuine_receipts(ReceiptBuilder(NETWORK))
BANK_A, BANK_B = NETWORK.account(2), NETWORK.account(3)


def test_the_published_vectors_have_every_kind() -> None:
    assert {type(each) for each in (*example_transactions(NETWORK), *CAST.kinds())} == set(KINDS)


@pytest.mark.parametrize(
    ("name", "expected", "fails"),
    [
        ("a split", {"payee": CAST.seller, "amount": "90.00"}, None),
        ("a split", {"payee": BANK_B, "amount": "10.00", "payer": BANK_A, "asset": "USD"}, None),
        ("a split", {"payee": BANK_B, "amount": "90.00"}, "amount"),
        ("a split", {"amount": "100.00"}, "amount"),
        ("a split", {"payee": BANK_A}, "payee"),
        ("a partial capture", {"payee": CAST.seller, "amount": "95.00"}, None),
        ("a partial capture", {"payee": CAST.seller, "amount": "120.00"}, "amount"),
        ("the transaction that captures", {"amount": "95.00"}, "amount"),
        ("the first side of a settled deal", {"payee": BANK_B, "amount": "998500.00"}, None),
        ("the second side of a settled deal", {"payee": BANK_A, "asset": "BOND27"}, "payee"),
        ("a seizure", {"payer": CAST.customer, "amount": "500.00"}, None),
        ("a seizure", {"payer": BANK_A}, "payer"),
        ("a netted payment", {"amount": "120.00"}, None),
        ("an authorization", {"payee": CAST.seller}, "settled"),
        ("a committed side", {"payee": BANK_B}, "settled"),
        ("a queued payment", {"payee": CAST.seller}, "settled"),
    ],
)
def test_expected_values_must_match_one_leg_that_was_paid(
    name: str, expected: dict[str, Any], fails: str | None
) -> None:
    verdict = verify_receipt(RECEIPTS[name], NETWORK.genesis, **expected)
    assert (verdict.failed and verdict.failed.name) == fails
    assert fails or str(verdict.amount) == expected["amount"]


def test_a_verdict_lists_all_legs_and_is_false_while_they_are_pending() -> None:
    split = verify_receipt(RECEIPTS["a split"], NETWORK.genesis)
    assert (split.payment, [leg.amount_minor for leg in split.legs]) == (None, [9_000, 1_000])
    side = verify_receipt(RECEIPTS["a committed side"], NETWORK.genesis)
    assert [leg.asset for leg in (*side.legs, *side.counterparty_legs)] == ["USD", "BOND27"]
    assert (side.ok, bool(side), side.exit_code) == (True, False, 3)


def test_files_have_numbers_for_new_kinds_and_reasons_and_refuse_their_names() -> None:
    document = receipt_to_document(RECEIPTS["a split over a limit"])
    assert (document["transaction"]["kind"], document["outcome"]["reason"]) == (18, 202)
    for named in (
        {"transaction": transaction_to_document(CAST.split)},
        {"outcome": document["outcome"] | {"reason": "LIMIT_EXCEEDED"}},
    ):
        with pytest.raises(Refused, match="unknown"):
            receipt_from_document(document | named)


def test_non_inclusion_is_proven_for_every_new_kind_and_only_for_its_own_bytes() -> None:
    closed = shown_of(NETWORK, example_entries(NETWORK))
    proofs = [absence_from_bytes(absence_to_bytes(closed.absence(it))) for it in CAST.kinds()]
    assert all(verify_absence(each, NETWORK.genesis).ok for each in proofs)
    swapped = msgspec.structs.replace(proofs[0], transaction=proofs[1].transaction)
    assert verify_absence(swapped, NETWORK.genesis).checks[-1].name == "identity"


class Day:
    """A ledger on which credits of 50.00 offset debits of every new kind."""

    def __init__(self) -> None:
        self.made = made = SettlementTown()
        town, alice, shop = made.town, made.alice, made.shop
        for level in range(2, 7):
            town.raise_level(level)
        self.reader = LedgerReader(town.ledger)
        central, alder, birch = map(town.root, (CENTRAL, ALDER, BIRCH))
        self.holders = {"alice": alice, "shop": shop, "central": central, "alder": alder}
        self.opening = {name: self.record(each) for name, each in self.holders.items()}
        self.first = len(town.blocks)
        town.seal(*(town.issues(alice, 50_00) for _ in range(4)), town.issues(central, 50_00))
        town.seal(town.issues(shop, 50_00, "EUR"), town.issues(alice, 5_00, "EUR"))
        town.seal(made.instruction(alice, (alice, shop, "USD", 50_00), (alice, shop, "EUR", 5_00)))
        held = made.authorizes(80_00)
        town.seal(held, made.resolves(shop, held, ResolveAction.CAPTURE, 50_00))
        until = {"settle_by_ms": town.now_ms + 60_000}
        legs = (alice, shop, "USD", 50_00), (shop, alice, "EUR", 50_00)
        town.seal(*(made.instruction(it, *legs, request=ORDER, **until) for it in (alice, shop)))
        town.seal(made.signed(Redeem, central, asset="USD", amount_minor=50_00))
        queue = until | {"options": int(InstructionOption.MAY_QUEUE)}
        pairs = (alder, birch), (birch, alder)
        town.seal(*(made.instruction(one, (one, two, "USD", 50_00), **queue) for one, two in pairs))
        self._seize()

    def _seize(self) -> None:
        made, alder = self.made, self.holders["alder"]
        amount = {"asset": "USD", "amount_minor": 50_00}
        made.town.seal(
            made.restricts(alder, made.alice, RestrictionFlag.BLOCK_AMOUNT, **amount),
            made.restricts(alder, made.blocked, RestrictionFlag.NO_DEBITS),
            made.signed(Appoint, alder, deciders=(made.attester.account,), two_above=(), replaces=ZERO),
        )  # fmt: skip
        parties = {"holder": made.alice.account, "creditor": made.blocked.account}
        grounds = {"by_authority": False, "reference": ZERO, "cosigner": made.attester.account}
        seize = made.signed(Seize, alder, **parties, **amount, **grounds)
        endorsed = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
        made.seal("endorsed", made.signed(Attest, made.attester, id=made.digest(seize), **endorsed))
        made.seal("seized", seize)

    def record(self, holder: Holder) -> ProvenRecord:
        return self.reader.proven(ACCOUNT_KEY + holder.account)

    def receipts(self, holder: Holder) -> Iterator[Receipt]:
        for block in self.made.town.blocks[self.first :]:
            for index in range(len(block.outcomes)):
                receipt = self.reader.receipt(block.header.height, index)
                if postings_to(holder.account, receipt.transaction, receipt.outcome):
                    yield receipt


@cache
def day() -> Day:
    return Day()


@pytest.mark.parametrize(
    ("name", "count", "usd"),
    [
        ("alice", 12, (200_00, 200_00)),
        ("shop", 5, (150_00, 0)),
        ("central", 2, (50_00, 50_00)),
        ("alder", 3, (50_00, 50_00)),
    ],
)
def test_a_statement_verifies_and_no_one_or_two_entries_can_be_omitted(
    name: str, count: int, usd: tuple[int, int]
) -> None:
    holder, verifier = day().holders[name], Verifier(day().made.town.genesis)
    records, receipts = [day().opening[name], day().record(holder)], list(day().receipts(holder))
    whole = statement_of(holder.account, records, receipts)
    assert check_statement(verifier, whole).failed is None
    totals = totals_of(whole)[-1]
    assert (len(receipts), totals.in_minor, totals.out_minor) == (count, *usd)
    assert receipts[-1].outcome.status == Status.SETTLED
    for omitted in (*combinations(receipts, 1), *combinations(receipts, 2)):
        rest = [each for each in receipts if each not in omitted]
        verdict = check_statement(verifier, statement_of(holder.account, records, rest))
        assert verdict.checks[-1].name in ("balances", "hours", "waits")
