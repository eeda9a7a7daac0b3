"""Compares level 5 with a plain double-entry model that shares no code with the ledger."""

from collections import Counter
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.network.wire.transactions import Instruction, Leg, Transaction
from tests.vectors.levels.controls import NO_DEBITS
from tests.vectors.levels.instructions import AUTHORIZED, CANCEL, CAPTURE, COMMITTED, DENY, VOID
from tests.vectors.levels.scenario import DAY_MS, Scenario, label

Book = tuple[bytes, str, str]
"""A book account: (ledger account, asset, "available" or "reserved")."""

Step = tuple[Transaction, str] | None


@dataclass
class Deal:
    legs: tuple[Leg, ...]
    settle_by_ms: int
    first: Instruction | None = None
    settled: bool = False


class Run:
    """Keeps the books, and builds for each operation the transaction and its expected outcome."""

    def __init__(self) -> None:
        self.s = s = Scenario(5)
        self.names = (s.alice, s.savings, s.bob)
        places = [(name, asset) for name in self.names for asset in ("EUR", "JPY")]
        self.books: Counter[Book] = Counter({(*each, "available"): s.balance(*each) for each in places})  # fmt: skip
        self.pending: list[Instruction] = []
        self.ending: list[tuple[Instruction, str, int | None]] = []
        """The instructions that the block ends: each with its label and any captured amount."""
        self.deals: list[Deal] = []
        self.frozen: set[bytes] = set()
        self.retries = 0

    def post(self, debit: Book, credit: Book, amount: int) -> None:
        self.books[debit] -= amount
        self.books[credit] += amount
        assert self.books[debit] >= 0

    def debit(
        self, sent: Instruction, code: str, also_frozen: bool = False
    ) -> tuple[Instruction, str]:
        """Pay or reserve the sender's legs, unless the sender cannot."""
        own = [leg for leg in sent.legs if leg.debtor == sent.account]
        for asset in ("EUR", "JPY"):
            total = sum(leg.amount_minor for leg in own if leg.asset == asset)
            if total > self.books[sent.account, asset, "available"]:
                return sent, "INSUFFICIENT_FUNDS"
        if sent.account in self.frozen or also_frozen:
            return sent, "DECLINED"
        for leg in own:
            to = (leg.creditor, leg.asset, "available") if code == "SETTLED" else (leg.debtor, leg.asset, "reserved")  # fmt: skip
            self.post((leg.debtor, leg.asset, "available"), to, leg.amount_minor)
        self.pending += [] if code == "SETTLED" else [sent]
        return sent, code

    def end(self, sent: Instruction, code: str, captured: int | None = None) -> None:
        self.pending.remove(sent)
        self.ending.append((sent, code, captured))
        for deal in self.deals:
            deal.first = None if deal.first == sent else deal.first

    def block(self, wait_ms: int, operations: list[tuple[Any, ...]]) -> None:
        s, self.ending = self.s, []
        s.skip_to(s.now_ms + wait_ms)
        time_ms = s.now_ms
        s.expect(*filter(None, [getattr(self, name)(*rest) for name, *rest in operations]))
        later = s.outcomes[len(s.play.result.reasons) :]
        for swept, _ in later[len(self.ending) :]:
            assert isinstance(swept, Instruction)
            assert swept.settle_by_ms < time_ms
            self.end(swept, expiry_of(swept))
        assert [(each, label(outcome)) for each, outcome in later] == [e[:2] for e in self.ending]
        for sent, code, captured in self.ending:
            for leg in (each for each in sent.legs if each.debtor == sent.account):
                paid = (captured or leg.amount_minor) if code == "SETTLED" else 0
                reserved = leg.debtor, leg.asset, "reserved"
                self.post(reserved, (leg.creditor, leg.asset, "available"), paid)
                self.post(reserved, (leg.debtor, leg.asset, "available"), leg.amount_minor - paid)
        for (name, asset, kind), amount in self.books.items():
            assert (s.balance if kind == "available" else s.reserved)(name, asset) == amount

    def _others(self, at: int) -> tuple[bytes, bytes]:
        return self.names[at - 1], self.names[at - 2]

    def split(self, at: int, first: int, second: int, asset: str) -> Step:
        one, two = self._others(at)
        return self.debit(
            self.s.split(self.names[at], (one, first), (two, second, asset)), "SETTLED"
        )

    def authorize(self, at: int, amount: int, lasts_ms: int) -> Step:
        by_ms, payee = self.s.now_ms + lasts_ms, self._others(at)[0]
        return self.debit(self.s.authorize(self.names[at], payee, amount, settle_by_ms=by_ms), AUTHORIZED)  # fmt: skip

    def propose(self, at: int, price: int, units: int, lasts_ms: int, bob_first: bool) -> Step:
        s, buyer = self.s, self.names[at % 2]
        legs = s.leg(buyer, s.bob, price), s.leg(s.bob, buyer, units, "JPY")
        self.deals.append(Deal(legs, s.now_ms + lasts_ms))
        return self.commit(0, bob_first, 0)

    def commit(self, back: int, by_bob: bool, error: int) -> Step:
        if not self.deals:
            return None
        number = len(self.deals) - back % len(self.deals)
        deal = self.deals[number - 1]
        first, sender = deal.first, deal.legs[by_bob].debtor
        by_ms = deal.settle_by_ms + (error if first else 0)
        side = self.s.commit(sender, number, deal.legs, by_ms)
        if by_ms < self.s.now_ms:
            return side, "SETTLE_BY_PASSED"
        if deal.settled:
            return side, "DEAL_SETTLED"
        if first is None:
            step = self.debit(side, COMMITTED)
            deal.first = side if step[1] == COMMITTED else None
            return step
        if first.account == sender or error:
            return side, "ALREADY_COMMITTED" if first.account == sender else "TERMS_DIFFER"
        step = self.debit(side, "SETTLED", first.account in self.frozen)
        if step[1] == "SETTLED":
            deal.settled = True
            self.end(first, "SETTLED")
        return step

    def resolve(self, at: int, action: Any, percent: int) -> Step:
        if not self.pending:
            return None
        s, sent = self.s, self.pending[at % len(self.pending)]
        leg = next(each for each in sent.legs if each.debtor == sent.account)
        amount = max(1, leg.amount_minor * percent // 100) if action == CAPTURE else 0
        bank = s.birch if sent.account == s.bob else s.reviewer
        sender = {DENY: bank, CANCEL: sent.account}.get(action, leg.creditor)
        wish, overdue = s.resolve(sender, sent, action, amount), sent.settle_by_ms < s.now_ms
        refusals = (
            (action in (CAPTURE, VOID) and len(sent.legs) > 1, "NOT_PENDING"),
            (action == CAPTURE and overdue, "AUTHORIZATION_EXPIRED"),
            (amount > leg.amount_minor, "CAPTURE_TOO_LARGE"),
            (action == CAPTURE and sent.account in self.frozen, "DECLINED"),
            (action == CANCEL and len(sent.legs) == 1 and not overdue, "NOT_CANCELLABLE"),
        )
        refusal = next((code for applies, code in refusals if applies), None)
        if refusal is None:
            codes = {CAPTURE: "SETTLED", VOID: "VOIDED", DENY: "DENIED", CANCEL: "CANCELLED"}
            self.end(sent, expiry_of(sent) if overdue else codes[action], amount)
        return wish, refusal or "SETTLED"

    def retry(self, at: int) -> Step:
        if not self.pending:
            return None
        sent = self.pending[at % len(self.pending)]
        self.retries += 1  # identical bytes would make the block invalid
        return self.s.transfer(sent.account, self.s.carol, self.retries, id=sent.id), "ID_TAKEN"

    def toggle_freeze(self, at: int) -> Step:
        name = self.names[at]
        self.frozen ^= {name}
        change: dict[str, Any] = {"add" if name in self.frozen else "lift": NO_DEBITS}
        return self.s.restrict(self.s.authority, name, order=1, **change), "SETTLED"


def expiry_of(sent: Instruction) -> str:
    return "UNMATCHED" if len(sent.legs) > 1 else "AUTHORIZATION_EXPIRED"


AT, AMOUNTS = st.integers(0, 2), st.sampled_from((100, 1, 3_000, 7_000))
LASTS_MS = st.sampled_from((2 * DAY_MS, 1_000, 60_000, 4 * DAY_MS))
ARGUMENTS: dict[str, tuple[st.SearchStrategy[Any], ...]] = {
    "authorize": (AT, AMOUNTS, LASTS_MS),
    "resolve": (AT, st.sampled_from((CAPTURE, CAPTURE, VOID, DENY, CANCEL)), st.sampled_from((50, 100, 101))),
    "propose": (AT, AMOUNTS, AMOUNTS, LASTS_MS, st.booleans()),
    "commit": (st.integers(0, 1), st.booleans(), st.sampled_from((0, 0, -1))),
    "split": (AT, AMOUNTS, AMOUNTS, st.sampled_from(("EUR", "JPY"))),
    "retry": (AT,),
    "toggle_freeze": (AT,),
}  # fmt: skip
OPERATIONS = st.sampled_from([*ARGUMENTS, "authorize", "resolve", "commit", "commit"]).flatmap(
    lambda name: st.tuples(st.just(name), *ARGUMENTS[name])
)
WAITS_MS = st.sampled_from((0, 0, 0, 59_000, 120_000, DAY_MS))
BLOCKS = st.lists(st.tuples(WAITS_MS, st.lists(OPERATIONS, min_size=1, max_size=6)), min_size=6, max_size=14)  # fmt: skip


@pytest.mark.parametrize("examples", [15, pytest.param(150, marks=pytest.mark.slow)])
def test_the_ledger_keeps_the_same_books_as_the_model(examples: int) -> None:
    @settings(max_examples=examples, deadline=None)
    @given(BLOCKS)
    def agrees(blocks: list[Any]) -> None:
        run = Run()
        for wait_ms, operations in blocks:
            run.block(wait_ms, operations)
        while run.s.record(b"due") is not None:
            run.block(DAY_MS if run.pending else DAY_MS // 2, [])
        assert not run.pending
        assert not [key for key in run.s.play.ledger.records if key.startswith((b"due", b"deal", b"pend"))]  # fmt: skip

    agrees()
