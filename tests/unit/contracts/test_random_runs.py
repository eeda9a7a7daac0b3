"""Sends random mixtures of every kind of transaction at protocol levels 6 and 7.

No block may halt the ledger. `Scenario.run` checks that the receipt verifier accepts every outcome,
and that the postings explain every balance. In the end, nothing may be left pending.
"""

from collections import Counter
from random import Random

import pytest

from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.network.wire.transactions import Instruction, Payment, Redeem, Transaction
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.transactions.queues import QueueAction
from tests.ledger_actions import row
from tests.vectors.levels.authority import recall
from tests.vectors.levels.play import HOUR_MS
from tests.vectors.levels.queues import Queueing
from tests.vectors.levels.scenario import DAY_MS, label


class RandomRun(Queueing):
    """Each move returns a few transactions, many of which the ledger rejects."""

    def __init__(self, seed: int) -> None:
        super().__init__(6)
        self.draw = Random(seed)
        self.customers = [self.alice, self.savings, self.blocked, self.bob, self.carol]
        self.banks = [self.alice, self.savings, self.bob, self.alder, self.birch]
        self.instructions: list[Instruction] = [self.queue(self.alice, self.bob, 1)]
        self.payments: list[Payment] = [self.payment(self.alice, self.bob, 1)]
        self.seen: Counter[str] = Counter()

    def block(self) -> None:
        draw = self.draw
        moves = draw.choices(list(self.MOVES), list(self.MOVES.values()), k=draw.randrange(14))
        sent = [each for move in moves for each in getattr(self, move)()]
        self.run(*sent)
        self.seen.update(f"{each.cause} {label(each)}" for _, each in self.outcomes)
        waiting = [each for each, outcome in self.outcomes if not outcome.final]
        known = [each for each in self.instructions if each in waiting or each not in sent]
        still = [each for each in known if self.end_of(each) is None]
        self.instructions = still[-12:] or self.instructions
        self.skip_to(self.now_ms + draw.choice((0,) * 12 + (-999, 70_000, 70_000, 9 * HOUR_MS)))

    def root_of(self, name: bytes) -> bytes:
        return self.birch if name in (self.bob, self.carol, self.birch) else self.alder

    def amount(self) -> int:
        return self.draw.randint(1, self.draw.choice((50, 3_000, 30_000)))

    def deadline(self) -> int:
        return self.now_ms + self.draw.choice((0, 3_000, 100_000, 2 * DAY_MS))

    def remember(self, *made: Instruction) -> list[Transaction]:
        self.instructions += made
        return [*made]

    def pay(self) -> list[Transaction]:
        build = self.draw.choice((self.transfer, self.payment))
        payer, payee = self.draw.sample(self.customers, 2)
        made = build(payer, payee, self.amount())
        self.payments += [made] if isinstance(made, Payment) else []
        if self.draw.random() < 0.8:
            return [made]
        return [self.assess(self.attester, made, screening_hit=self.draw.random() < 0.3), made]

    def queues(self) -> list[Transaction]:
        draw, by_ms = self.draw, self.deadline()
        terms = {
            "settle_by_ms": by_ms,
            "earliest_ms": draw.choice((0, 0, 0, min(by_ms, self.deadline()))),
            "priority": draw.choice((0, 0, 0, 1, 2)),
            "options": draw.choice((2, 2, 3, 6)),
        }
        payer, payee = draw.sample(self.banks, 2)
        return self.remember(self.queue(payer, payee, self.amount(), **terms))

    def reserves(self) -> list[Transaction]:
        (payer, first, second), by_ms = self.draw.sample(self.customers, 3), self.deadline()
        payer = self.alice if self.alice not in (first, second) else payer
        if self.draw.random() < 0.5:
            return self.remember(self.authorize(payer, first, self.amount(), settle_by_ms=by_ms))
        shares = (first, self.amount()), (second, 1, "JPY" if payer == self.bob else "EUR")
        return self.remember(self.split(payer, *shares, options=1, settle_by_ms=by_ms))

    def deals(self) -> list[Transaction]:
        draw, buyer = self.draw, self.draw.choice((self.alice, self.savings))
        legs = self.leg(buyer, self.bob, 700), self.leg(self.bob, buyer, 3, "JPY")
        by_ms, name = (self.now_ms // 100_000 + 1) * 100_000, draw.randint(1, 4)
        return self.remember(self.commit(draw.choice((buyer, self.bob)), name, legs, by_ms))

    def resolves(self) -> list[Transaction]:
        target, action = self.draw.choice(self.instructions), self.draw.choice(list(ResolveAction))
        if action >= ResolveAction.CAPTURE and target.is_authorization:
            part = self.draw.choice((0, self.amount()))
            return [self.resolve(target.capturer, target, action, part)]
        if action >= ResolveAction.CAPTURE:
            action = ResolveAction.RELEASE
        reviewer = self.draw.choice((self.root_of(target.account), self.reviewer))
        sender = target.account if action is ResolveAction.CANCEL else reviewer
        return [self.resolve(sender, target, action)]

    def decides(self) -> list[Transaction]:
        target, verdict = self.draw.choice(self.payments[-4:]), self.draw.randint(1, 3)
        sender = self.draw.choice((target.account, self.root_of(target.account), self.reviewer))
        return [self.decide(sender, target, verdict)]

    def reorders(self) -> list[Transaction]:
        target, action = self.draw.choice(self.instructions), self.draw.choice(list(QueueAction))
        priority = self.draw.randrange(3) if action is QueueAction.SET_PRIORITY else 0
        return [self.manage(target.account, target, action, priority)]

    def sets_rows(self) -> list[Transaction]:
        draw, holder = self.draw, self.draw.choice(self.customers)
        scope, action = {"per_customer": draw.random() < 0.7}, draw.choice((REPORT, HOLD, REJECT))
        rows = (
            row("sent_amount", 20_000, Period.HOUR, action, **scope),
            row("sent_amount", 500, action=HOLD),
            row("received_amount", 15_000, Period.HOUR, **scope),
            row("received_count", 5, Period.HOUR, **scope),
            row("balance", 40_000, **scope),
            row("screening", 0),
        )
        chosen = draw.sample(rows, draw.randrange(3))
        if draw.random() < 0.3:
            return [self.limits(self.compliance, *chosen)]
        return [self.limits(self.root_of(holder), *chosen, holder=holder)]

    def restricts(self) -> list[Transaction]:
        draw, holder = self.draw, self.draw.choice(self.customers)
        flag, order = draw.choice(list(RestrictionFlag)), draw.randrange(2)
        sender = self.authority if order else self.root_of(holder)
        if draw.random() < 0.8:
            return [self.restrict(sender, holder, lift=31, order=order)]
        minor = self.amount() if flag is RestrictionFlag.BLOCK_AMOUNT else 0
        added = self.restrict(sender, holder, flag, order=order, amount_minor=minor)
        stop = self.restrict(self.alder, self.blocked, RestrictionFlag.NO_DEBITS)
        return [added, stop, self.seize(self.alder, holder, self.blocked, self.amount())]

    def administers(self) -> list[Transaction]:
        draw, holder = self.draw, self.draw.choice(self.customers)
        root, settlement = self.root_of(holder), draw.choice((self.alice, self.savings))
        made = (
            self.issue(draw.choice([*self.banks, self.central]), self.amount()),
            self.issue(holder, 30_000),
            self.sign(Redeem, self.central, asset="EUR", amount_minor=self.amount()),
            self.link(root, 1, holder),
            self.rekey(holder, draw.randint(80, 99)),
            self.appoint(draw.choice((None, 600))),
            self.assign_in_bank(self.alder, "settlement-account", settlement),
            self.calendar(self.central, *map(self.day, range(draw.randrange(4)))),
            self.rules({(2, "EUR"): 10**6, (1, "EUR"): draw.choice((20_000, 10**8))}),
        )
        return [draw.choice(made)]

    def replaces_seed(self) -> list[Transaction]:
        holder = self.draw.choice([*self.customers, self.alder])
        return [self.replace_seed(holder, self.draw.choice((holder, self.root_of(holder))))]

    def recalls(self) -> list[Transaction]:
        payment = self.draw.choice(self.payments[-4:])
        instruction = self.draw.choice(self.instructions)
        denial = self.resolve(self.authority, instruction, ResolveAction.DENY)
        return [recall(self, self.authority, payment), denial]

    MOVES = {
        "pay": 4,
        "queues": 10,
        "reserves": 4,
        "deals": 2,
        "resolves": 6,
        "decides": 2,
        "reorders": 2,
        "sets_rows": 1,
        "restricts": 2,
        "administers": 3,
    }


def played(seed: int, blocks: int, upgrade_at: int | None = None) -> Counter[str]:
    """Return how often each cause and label occurred."""
    run = RandomRun(seed)
    for number in range(blocks):
        if number == upgrade_at:
            run.upgrade()
            run.MOVES = run.MOVES | {"replaces_seed": 3, "recalls": 2}
        run.block()
    for _ in range(3):
        run.skip_to(run.now_ms + 3 * DAY_MS)
        run.run()
        run.sweep()
    left = (b"pending/", b"approval/", b"deal/", b"due", b"queue", b"netting/", b"waiting/")
    assert not [key for key in run.play.ledger.records if key.startswith(left)]
    assert all(each.began == each.ended for each in run.play.ledger.accounts.values())
    return run.seen


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in (1, 2, 3))])
def test_every_outcome_verifies_and_nothing_is_left_pending(seed: int) -> None:
    assert len(played(seed, 100)) > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, 5])
def test_payments_pending_at_level_6_end_after_the_upgrade(seed: int) -> None:
    assert len(played(seed, 120, upgrade_at=30)) > 20
