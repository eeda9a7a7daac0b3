"""The scenes of paused payments in level 7's golden history. Each one also asserts its outcomes."""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.state import read_level
from tallystick.network.proofs.pending_records import PAUSE as PAUSE_PREFIX
from tallystick.network.wire.transactions import Attest, Ruling, Subject, Transaction
from tallystick.network.wire.transactions.controls import (
    POSSIBLE_MATCH,
    Assessment,
    PauseAction,
    RestrictionFlag,
)
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HistoryBuilder
from tests.vectors.levels.instructions import (
    AUTHORIZED,
    CANCEL,
    CAPTURE,
    COMMITTED,
    MAY_HOLD,
    RELEASE,
)
from tests.vectors.levels.queues import LARGE, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import DAY_MS, Scenario
from tests.vectors.levels.seeds import record_keys

PAUSE, RESUME, END = PauseAction
FREEZE = RestrictionFlag.NO_DEBITS | RestrictionFlag.NO_CREDITS


def pause_and_resume(builder: HistoryBuilder | int) -> None:
    """Cover that no kind of pending payment settles while it is paused, and that each resumes."""
    s = QueueScenario(builder)
    legs = s.leg(s.savings, s.bob, 70), s.leg(s.bob, s.savings, 7, "JPY")
    terms = 0x9A05E, legs, s.now_ms + DAY_MS
    s.expect(
        s.set_limits(s.alder, limit_row("sent_amount", 100, action=HOLD), holder=s.savings),
        (authorization := s.authorize(s.savings, s.bob, 100), AUTHORIZED),
        (side := s.commit(s.savings, *terms), COMMITTED),
        (payment := s.payment(s.savings, s.bob, 200), HELD),
        (split := s.split(s.savings, (s.bob, 201), options=MAY_HOLD), HELD),
        (queued := s.queue(s.alice, s.bob, LARGE, priority=2), UNFUNDED),
    )
    payments = authorization, side, payment, split, queued
    s.expect(*(s.pause(s.attester, pending, PAUSE) for pending in payments))
    s.expect(
        s.replace_seed(s.savings),
        (s.resolve(s.bob, authorization, CAPTURE), "DECLINED"),
        (s.commit(s.bob, *terms), "DECLINED"),
        (s.decide(s.reviewer, payment, Ruling.LET_GO), "DECLINED"),
        (s.decide(s.savings, payment, Ruling.CANCEL), "DECLINED"),
        (s.resolve(s.reviewer, split, RELEASE), "DECLINED"),
        (s.resolve(s.savings, split, CANCEL), "DECLINED"),
        s.queue(s.alice, s.bob, 1),  # the paused urgent payment does not block it
        s.issue(s.alice, LARGE),
    )
    s.expect(s.transfer(s.alice, s.bob, 1))
    assert [s.final_label(pending) for pending in payments] == [None] * 5
    s.expect(*(s.pause(s.attester, pending, RESUME) for pending in payments))
    assert s.final_label(payment) is s.final_label(split) is None
    s.expect(
        s.resolve(s.bob, authorization, CAPTURE),
        s.commit(s.bob, *terms),
        s.decide(s.reviewer, payment, Ruling.LET_GO),
        s.resolve(s.reviewer, split, RELEASE),
    )
    assert [s.final_label(pending) for pending in payments] == ["SETTLED"] * 5
    assert not record_keys(s, PAUSE_PREFIX + s.digest(authorization))
    assert not record_keys(s, PAUSE_PREFIX + s.digest(payment))


def end_own_payments_only(builder: HistoryBuilder | int) -> None:
    """Cover who may pause a payment, the order of actions, and ending a payment."""
    s = QueueScenario(builder)
    s.expect(
        s.set_limits(s.alder, limit_row("sent_amount", 100, action=HOLD), holder=s.savings),
        (authorization := s.authorize(s.savings, s.bob, 100), AUTHORIZED),
        (incoming := s.authorize(s.bob, s.savings, 5), AUTHORIZED),
        (payment := s.payment(s.savings, s.bob, 200), HELD),
        (queued := s.queue(s.alice, s.bob, LARGE), UNFUNDED),
    )
    s.expect(
        (s.pause(s.savings, authorization, END), "NOT_APPROVED"),
        (s.pause(s.attester, authorization, 4), "NOT_APPROVED"),
        (s.pause(s.birch, authorization, END), "NOT_PENDING"),
        (s.pause(s.birch, payment, END), "NOT_PENDING"),
        (s.pause(s.attester, incoming, PAUSE), "NOT_PENDING"),
        s.pause(s.alder, authorization, PAUSE),
        (s.pause(s.attester, authorization, RESUME, valid_until_ms=s.now_ms + 5_000), "STALE"),
        (s.resolve(s.bob, authorization, CAPTURE), "DECLINED"),
    )
    payments = authorization, payment, queued
    s.expect(*(s.pause(s.attester, pending, END) for pending in payments))
    assert [s.final_label(pending) for pending in payments] == ["DENIED", "DENIED", "REVOKED"]
    assert s.reserved(s.savings) == 0
    s.expect(
        *((s.pause(s.attester, pending, RESUME), "NOT_PENDING") for pending in payments),
        s.resolve(s.savings, incoming, CAPTURE),
    )


def freeze_as_attester(builder: HistoryBuilder | int) -> None:
    """Cover that an attester freezes its bank's customers, and changes no other restriction."""
    s = Scenario(builder)
    hit, other = {"reference": b"h" * 32}, {"reference": b"o" * 32}
    can_freeze = read_level(s.builder.ledger).allows_plain_freeze
    plain_flags = RestrictionFlag.CLOSED if can_freeze else FREEZE
    s.expect(
        s.restrict(s.reviewer, s.savings, RestrictionFlag.REVIEW, **other),
        (s.restrict(s.attester, s.bob, FREEZE, **hit), "NOT_PERMITTED"),
        (s.restrict(s.attester, s.alder, FREEZE, **hit), "NOT_PERMITTED"),
        (s.restrict(s.attester, s.alice, plain_flags), "NOT_PERMITTED"),
        (s.restrict(s.attester, s.savings, FREEZE, **other), "NOT_PERMITTED"),
        (s.restrict(s.attester, s.savings, lift=RestrictionFlag.REVIEW, **other), "NOT_PERMITTED"),
        s.restrict(s.attester, s.alice, FREEZE, **hit),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        (s.transfer(s.bob, s.alice, 1), "DECLINED"),
        s.restrict(s.attester, s.alice, lift=FREEZE, **hit),
        s.transfer(s.alice, s.bob, 1),
    )


def hold_possible_matches(builder: HistoryBuilder | int) -> None:
    """Cover that a possible match holds a payment that can wait, and blocks any other."""
    s = Scenario(builder)

    def flag(payment: Transaction) -> Attest:
        value = Assessment(screening_hit=True).value | POSSIBLE_MATCH
        return s.attest(s.attester, payment, Subject.ASSESSMENT, value)

    def count_blocks() -> int:
        return len(s.read_controls(s.alice).restrictions)

    rows = limit_row("sent_amount", 100, action=HOLD), limit_row("screening", 0)
    s.expect(s.set_limits(s.alder, *rows, holder=s.alice))
    payment, large = s.payment(s.alice, s.bob, 10), s.payment(s.alice, s.bob, 101)
    split = s.split(s.alice, (s.bob, 20), options=MAY_HOLD)
    held = payment, large, split
    s.expect(*map(flag, held), *((pending, HELD) for pending in held))
    s.expect(
        (s.decide(s.alice, payment, Ruling.CANCEL), "DECLINED"),
        (s.decide(s.reviewer, payment, Ruling.LET_GO), "DECLINED"),
        (s.resolve(s.alice, split, CANCEL), "DECLINED"),
    )
    s.expect(*(s.pause(s.attester, pending, RESUME) for pending in held))
    assert [s.final_label(pending) for pending in held] == ["SETTLED", None, "SETTLED"]
    assert count_blocks() == 0
    transfer, confirmed = s.transfer(s.alice, s.bob, 1), s.payment(s.alice, s.carol, 2)
    s.expect(
        flag(transfer),
        s.assess(s.attester, confirmed, screening_hit=True),
        (transfer, "DECLINED"),
        (confirmed, "DECLINED"),
    )
    assert count_blocks() == 2


SCENARIOS = (pause_and_resume, end_own_payments_only, freeze_as_attester, hold_possible_matches)
