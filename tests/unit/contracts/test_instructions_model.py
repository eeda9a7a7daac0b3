"""Compares instructions with a plain double-entry model that shares no code with the ledger."""

from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.transactions import Instruction, Leg, Transaction
from tests.vectors.levels.controls import NO_DEBITS
from tests.vectors.levels.instructions import AUTHORIZED, CANCEL, CAPTURE, COMMITTED, DENY, VOID
from tests.vectors.levels.scenario import DAY_MS, Scenario, outcome_label

BookAccount = tuple[bytes, str, str]
"""A book account: (ledger account, asset, "available" or "reserved")."""

Step = tuple[Transaction, str] | None


@dataclass
class Deal:
    legs: tuple[Leg, ...]
    settle_by_ms: int
    first: Instruction | None = None
    settled: bool = False


class DoubleEntryModel:
    """Keeps the books, and builds for each operation the transaction and its expected outcome."""

    def __init__(self) -> None:
        self.s = s = Scenario(NEWEST)
        self.names = (s.alice, s.savings, s.bob)
        holdings = [(account, asset) for account in self.names for asset in ("EUR", "JPY")]
        self.books: Counter[BookAccount] = Counter(
            {(*holding, "available"): s.balance(*holding) for holding in holdings}
        )
        self.pending: list[Instruction] = []
        self.ending: list[tuple[Instruction, str, int | None]] = []
        """The instructions that the block ends: each with its label and any captured amount."""
        self.deals: list[Deal] = []
        self.frozen: set[bytes] = set()
        self.retries = 0

    def post(self, debit: BookAccount, credit: BookAccount, amount: int) -> None:
        self.books[debit] -= amount
        self.books[credit] += amount
        assert self.books[debit] >= 0

    def debit(
        self, instruction: Instruction, code: str, also_frozen: bool = False
    ) -> tuple[Instruction, str]:
        """Pay or reserve the sender's legs, unless the sender cannot."""
        own_legs = [leg for leg in instruction.legs if leg.debtor == instruction.account]
        for asset in ("EUR", "JPY"):
            total = sum(leg.amount_minor for leg in own_legs if leg.asset == asset)
            if total > self.books[instruction.account, asset, "available"]:
                return instruction, "INSUFFICIENT_FUNDS"
        if instruction.account in self.frozen or also_frozen:
            return instruction, "DECLINED"
        for leg in own_legs:
            destination = (
                (leg.creditor, leg.asset, "available")
                if code == "SETTLED"
                else (leg.debtor, leg.asset, "reserved")
            )
            self.post((leg.debtor, leg.asset, "available"), destination, leg.amount_minor)
        self.pending += [] if code == "SETTLED" else [instruction]
        return instruction, code

    def end_instruction(self, sent: Instruction, code: str, captured: int | None = None) -> None:
        self.pending.remove(sent)
        self.ending.append((sent, code, captured))
        for deal in self.deals:
            deal.first = None if deal.first == sent else deal.first

    def block(self, wait_ms: int, operations: list[tuple[Any, ...]]) -> None:
        s, self.ending = self.s, []
        s.skip_to(s.now_ms + wait_ms)
        time_ms = s.now_ms
        s.expect(*filter(None, [getattr(self, name)(*args) for name, *args in operations]))
        extra_outcomes = s.outcomes[len(s.builder.result.reasons) :]
        for swept, _ in extra_outcomes[len(self.ending) :]:
            assert isinstance(swept, Instruction)
            assert swept.settle_by_ms < time_ms
            self.end_instruction(swept, expiry_code(swept))
        assert [
            (transaction, outcome_label(outcome)) for transaction, outcome in extra_outcomes
        ] == [entry[:2] for entry in self.ending]
        for instruction, code, captured in self.ending:
            for leg in (
                own_leg for own_leg in instruction.legs if own_leg.debtor == instruction.account
            ):
                paid = (captured or leg.amount_minor) if code == "SETTLED" else 0
                reserved = leg.debtor, leg.asset, "reserved"
                self.post(reserved, (leg.creditor, leg.asset, "available"), paid)
                self.post(reserved, (leg.debtor, leg.asset, "available"), leg.amount_minor - paid)
        for (name, asset, kind), amount in self.books.items():
            assert (s.balance if kind == "available" else s.reserved)(name, asset) == amount

    def _other_accounts(self, index: int) -> tuple[bytes, bytes]:
        return self.names[index - 1], self.names[index - 2]

    def split(self, at: int, first: int, second: int, asset: str) -> Step:
        first_payee, second_payee = self._other_accounts(at)
        return self.debit(
            self.s.split(self.names[at], (first_payee, first), (second_payee, second, asset)),
            "SETTLED",
        )

    def authorize(self, at: int, amount: int, lasts_ms: int) -> Step:
        deadline_ms, payee = self.s.now_ms + lasts_ms, self._other_accounts(at)[0]
        return self.debit(
            self.s.authorize(self.names[at], payee, amount, settle_by_ms=deadline_ms), AUTHORIZED
        )

    def propose(
        self, index: int, price: int, units: int, duration_ms: int, bob_first: bool
    ) -> Step:
        s, buyer = self.s, self.names[index % 2]
        legs = s.leg(buyer, s.bob, price), s.leg(s.bob, buyer, units, "JPY")
        self.deals.append(Deal(legs, s.now_ms + duration_ms))
        return self.commit(0, bob_first, 0)

    def commit(self, back: int, by_bob: bool, error: int) -> Step:
        if not self.deals:
            return None
        number = len(self.deals) - back % len(self.deals)
        deal = self.deals[number - 1]
        first_side, sender = deal.first, deal.legs[by_bob].debtor
        deadline_ms = deal.settle_by_ms + (error if first_side else 0)
        side = self.s.commit(sender, number, deal.legs, deadline_ms)
        if deadline_ms < self.s.now_ms:
            return side, "SETTLE_BY_PASSED"
        if deal.settled:
            return side, "DEAL_SETTLED"
        if first_side is None:
            step = self.debit(side, COMMITTED)
            deal.first = side if step[1] == COMMITTED else None
            return step
        if first_side.account == sender or error:
            return side, "ALREADY_COMMITTED" if first_side.account == sender else "TERMS_DIFFER"
        step = self.debit(side, "SETTLED", first_side.account in self.frozen)
        if step[1] == "SETTLED":
            deal.settled = True
            self.end_instruction(first_side, "SETTLED")
        return step

    def resolve(self, at: int, action: Any, percent: int) -> Step:
        if not self.pending:
            return None
        s, instruction = self.s, self.pending[at % len(self.pending)]
        leg = next(
            candidate for candidate in instruction.legs if candidate.debtor == instruction.account
        )
        amount = max(1, leg.amount_minor * percent // 100) if action == CAPTURE else 0
        bank = s.birch if instruction.account == s.bob else s.reviewer
        sender = {DENY: bank, CANCEL: instruction.account}.get(action, leg.creditor)
        transaction, overdue = (
            s.resolve(sender, instruction, action, amount),
            instruction.settle_by_ms < s.now_ms,
        )
        refusals = (
            (action in (CAPTURE, VOID) and len(instruction.legs) > 1, "NOT_PENDING"),
            (action == CAPTURE and overdue, "AUTHORIZATION_EXPIRED"),
            (amount > leg.amount_minor, "CAPTURE_TOO_LARGE"),
            (action == CAPTURE and instruction.account in self.frozen, "DECLINED"),
            (action == CANCEL and len(instruction.legs) == 1 and not overdue, "NOT_CANCELLABLE"),
        )
        refusal = next((code for applies, code in refusals if applies), None)
        if refusal is None:
            codes = {CAPTURE: "SETTLED", VOID: "VOIDED", DENY: "DENIED", CANCEL: "CANCELLED"}
            self.end_instruction(
                instruction, expiry_code(instruction) if overdue else codes[action], amount
            )
        return transaction, refusal or "SETTLED"

    def retry(self, index: int) -> Step:
        if not self.pending:
            return None
        instruction = self.pending[index % len(self.pending)]
        self.retries += 1  # identical bytes would make the block invalid
        return self.s.transfer(
            instruction.account, self.s.carol, self.retries, id=instruction.id
        ), "ID_TAKEN"

    def toggle_freeze(self, index: int) -> Step:
        account = self.names[index]
        self.frozen ^= {account}
        change: dict[str, Any] = {"add" if account in self.frozen else "lift": NO_DEBITS}
        return self.s.restrict(self.s.authority, account, order=1, **change), "SETTLED"


def expiry_code(instruction: Instruction) -> str:
    return "UNMATCHED" if len(instruction.legs) > 1 else "AUTHORIZATION_EXPIRED"


INDEXES, AMOUNTS = st.integers(0, 2), st.sampled_from((100, 1, 3_000, 7_000))
LASTS_MS = st.sampled_from((2 * DAY_MS, 1_000, 60_000, 4 * DAY_MS))
ARGUMENTS: dict[str, tuple[st.SearchStrategy[Any], ...]] = {
    "authorize": (INDEXES, AMOUNTS, LASTS_MS),
    "resolve": (
        INDEXES,
        st.sampled_from((CAPTURE, CAPTURE, VOID, DENY, CANCEL)),
        st.sampled_from((50, 100, 101)),
    ),
    "propose": (INDEXES, AMOUNTS, AMOUNTS, LASTS_MS, st.booleans()),
    "commit": (st.integers(0, 1), st.booleans(), st.sampled_from((0, 0, -1))),
    "split": (INDEXES, AMOUNTS, AMOUNTS, st.sampled_from(("EUR", "JPY"))),
    "retry": (INDEXES,),
    "toggle_freeze": (INDEXES,),
}
OPERATIONS = st.sampled_from([*ARGUMENTS, "authorize", "resolve", "commit", "commit"]).flatmap(
    lambda name: st.tuples(st.just(name), *ARGUMENTS[name])
)
WAITS_MS = st.sampled_from((0, 0, 0, 59_000, 120_000, DAY_MS))
BLOCKS = st.lists(
    st.tuples(WAITS_MS, st.lists(OPERATIONS, min_size=1, max_size=6)), min_size=6, max_size=14
)


@pytest.mark.parametrize("examples", [15, pytest.param(150, marks=pytest.mark.long)])
def test_ledger_balances_match_double_entry_model(examples: int) -> None:
    @settings(max_examples=examples, deadline=None)
    @given(BLOCKS)
    def check_against_model(blocks: list[Any]) -> None:
        model = DoubleEntryModel()
        for wait_ms, operations in blocks:
            model.block(wait_ms, operations)
        for _ in range(30):
            if model.pending:
                model.block(DAY_MS, [])
        assert not model.pending
        model.block(5 * DAY_MS, [])  # an id stays reserved until the longest deal would have ended
        model.s.sweep()
        assert not [
            key
            for key in model.s.builder.ledger.records
            if key.startswith((b"due", b"deal", b"pend"))
        ]

    check_against_model()
