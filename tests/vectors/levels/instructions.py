"""The scenes that protocol level 5 adds to the golden history. Each states the outcomes it expects.

These scenes are frozen with their level. Put new tests in `tests/unit/contracts`.
"""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.wire.transactions import Redeem
from tallystick.network.wire.transactions.controls import Period
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import BLOCK, HELD, NO_CREDITS, NO_DEBITS, NOBODY, REVIEW
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.scenario import DAY_MS, Scenario

RELEASE, DENY, CANCEL, CAPTURE, VOID = ResolveAction
MAY_HOLD = int(InstructionOption.MAY_HOLD)
AUTHORIZED, COMMITTED = "AWAITING_CAPTURE", "AWAITING_COUNTERPARTY"


def splits(play: HistoryBuilder) -> None:
    """Cover splits in one and two assets under limit rows, and redemption."""
    s = Scenario(play)
    s.expect(
        s.split(s.bob, (s.alice, 90), (s.carol, 10), (s.alice, 7, "JPY")),
        (s.split(s.bob, (s.alice, 1), settle_by_ms=s.now_ms - 1), "SETTLE_BY_PASSED"),
        (s.split(s.bob, (s.alice, 1), (s.carol, 1, "USD")), "UNKNOWN_ASSET"),
        (s.split(s.bob, (s.alice, 1), (s.bob, 1)), "SAME_ACCOUNT"),
        (s.split(s.bob, (s.alice, 1), (NOBODY, 1)), "UNKNOWN_CREDITOR"),
        (s.split(s.bob, (s.alice, 1), (s.carol, 9_994, "JPY")), "INSUFFICIENT_FUNDS"),
        s.set_limits(
            s.alder,
            limit_row("sent_amount", 100, visible=True),
            limit_row("sent_count", 4, Period.DAY),
            holder=s.alice,
        ),
        s.set_limits(s.birch, limit_row("received_amount", 60, Period.DAY), for_bank=True),
        (s.split(s.alice, (s.bob, 50), (s.carol, 51)), "LIMIT_EXCEEDED"),
        (s.split(s.alice, (s.bob, 30), (s.carol, 61)), "DECLINED"),
        s.split(s.alice, (s.bob, 60), (s.carol, 40)),
        (s.split(s.alice, (s.savings, 1), (s.carol, 1), (s.blocked, 1)), "DECLINED"),
    )
    s.expect(
        s.set_limits(s.birch, for_bank=True),
        s.issue(s.central, 50),
        (s.sign(Redeem, s.central, asset="USD", amount_minor=1), "UNKNOWN_ASSET"),
        (s.sign(Redeem, s.alice, asset="EUR", amount_minor=1), "NOT_ISSUER"),
        (s.sign(Redeem, s.central, asset="EUR", amount_minor=10**9), "INSUFFICIENT_FUNDS"),
        s.restrict(s.authority, s.central, NO_DEBITS, order=1),
        (s.sign(Redeem, s.central, asset="EUR", amount_minor=50), "DECLINED"),
        s.restrict(s.authority, s.central, REVIEW, lift=NO_DEBITS, order=1),
        (s.sign(Redeem, s.central, asset="EUR", amount_minor=50), "DECLINED"),
        s.restrict(s.authority, s.central, lift=REVIEW, order=1),
        s.sign(Redeem, s.central, asset="EUR", amount_minor=50),
    )


def reviews(play: HistoryBuilder) -> None:
    """Cover instructions that are held over a weekend, with dual approval."""
    s = Scenario(play)
    held = [
        s.split(s.alice, (s.bob, 100 + index), (s.carol, 1), options=MAY_HOLD) for index in range(6)
    ]
    released, denied, cancelled, frozen, rekeyed, expired = held
    s.expect(
        s.appoint(two_above=100),
        s.set_limits(s.alder, limit_row("sent_amount", 100, action=HOLD), holder=s.alice),
        (s.split(s.alice, (s.bob, 100), (s.carol, 1)), "DECLINED"),
        (s.authorize(s.alice, s.bob, 101), "DECLINED"),
        *((instruction, HELD) for instruction in held),
        s.resolve(s.alice, cancelled, CANCEL),
    )
    s.skip_to(s.now_ms + 3 * DAY_MS)
    s.expect(
        (s.transfer(s.alice, s.bob, 1, id=released.id), "ID_TAKEN"),
        (s.resolve(s.bob, released, CAPTURE), "NOT_PENDING"),
        (s.resolve(s.birch, released, DENY), "NOT_PENDING"),
        (s.resolve(s.reviewer, released, RELEASE, 100), "PAYMENT_DIFFERS"),
        s.resolve(s.reviewer, released, RELEASE),
        (s.resolve(s.reviewer, released, RELEASE), "SECOND_PERSON"),
        s.resolve(s.deputy, released, RELEASE),
        (s.resolve(s.deputy, released, DENY), "NOT_PENDING"),
        s.resolve(s.deputy, denied, DENY),
        s.appoint(),
        s.restrict(s.birch, s.carol, NO_CREDITS),
        s.resolve(s.deputy, frozen, RELEASE),
        s.rekey(s.alice),
        s.resolve(s.deputy, rekeyed, RELEASE),
    )
    s.skip_to(expired.settle_by_ms + 1)
    s.expect(
        (s.resolve(s.deputy, expired, RELEASE), "NOT_PENDING"), s.resolve(s.alice, expired, CANCEL)
    )
    expected = ["SETTLED", "DENIED", "CANCELLED", "DECLINED", "KEYS_REPLACED", "NOBODY_DECIDED"]
    assert [s.final_label(instruction) for instruction in held] == expected


def authorizations(play: HistoryBuilder) -> None:
    """Cover capture, void, denial and expiry, restrictions in between, and rule R04."""
    s = Scenario(play)
    pending = [s.authorize(s.alice, s.bob, 100 + index) for index in range(6)]
    partial, full, voided, denied, late, swept = pending
    s.expect(
        (s.authorize(s.alice, s.bob, 1, capturer=NOBODY), "UNKNOWN_CREDITOR"),
        *((instruction, AUTHORIZED) for instruction in pending),
        s.resolve(s.bob, full, CAPTURE),
        s.change_rules({(4, "EUR"): 700}),
    )
    s.expect(
        (s.transfer(s.alice, s.bob, 86), "ROLLING_TOTAL"),
        s.transfer(s.alice, s.bob, 85),
        s.change_rules({(4, "EUR"): 10**8}),
        (s.resolve(s.alice, partial, CANCEL), "NOT_CANCELLABLE"),
        (s.resolve(s.carol, partial, CAPTURE), "NOT_PENDING"),
        (s.resolve(s.reviewer, partial, RELEASE), "NOT_PENDING"),
        (s.resolve(s.bob, partial, CAPTURE, payment=bytes(32)), "NOT_PENDING"),
        (s.resolve(s.bob, partial, CAPTURE, asset="JPY"), "PAYMENT_DIFFERS"),
        (s.resolve(s.bob, partial, CAPTURE, 101), "CAPTURE_TOO_LARGE"),
        s.restrict(s.alder, s.alice, REVIEW),
        (s.resolve(s.bob, partial, CAPTURE, 95), "DECLINED"),
        s.restrict(s.alder, s.alice, BLOCK, lift=REVIEW, amount_minor=9_305),
        (s.resolve(s.bob, partial, CAPTURE, 96), "DECLINED"),
        s.link(s.alder, 4, s.alice, s.deputy),
        (s.resolve(s.deputy, denied, DENY), "NOT_PENDING"),
        s.rekey(s.alice),
        s.resolve(s.bob, partial, CAPTURE, 95),
        (s.resolve(s.bob, partial, CAPTURE, 5), "ALREADY_CAPTURED"),
        s.resolve(s.bob, voided, VOID),
        (s.resolve(s.bob, voided, CAPTURE), "VOIDED"),
        s.resolve(s.reviewer, denied, DENY),
        (s.resolve(s.bob, denied, CAPTURE), "DENIED"),
    )
    s.skip_to(late.settle_by_ms + 1)
    s.expect(
        (s.resolve(s.bob, late, CAPTURE), "AUTHORIZATION_EXPIRED"),
        s.resolve(s.alice, late, CANCEL),
        s.transfer(s.alice, s.bob, 1),
    )
    s.skip_to(s.now_ms + 60_000)
    s.sweep()
    s.expect((s.authorize(s.alice, s.bob, 1, id=swept.id), "ID_TAKEN"))
    s.skip_to(s.now_ms + 2 * HOUR_MS + 60_000)
    s.expect(
        (reauthorized := s.authorize(s.alice, s.bob, 1, id=swept.id), AUTHORIZED),
        s.resolve(s.bob, reauthorized, VOID),
    )
    expected = ["SETTLED", "SETTLED", "VOIDED", "DENIED", *["AUTHORIZATION_EXPIRED"] * 2]
    assert [s.final_label(instruction) for instruction in pending] == expected


def deals(play: HistoryBuilder) -> None:
    """Cover matching, differing terms, a restricted side, cancellation, new keys and expiry."""
    s = Scenario(play)
    legs, deadline_ms = (
        [s.leg(s.alice, s.bob, 998), s.leg(s.bob, s.alice, 10, "JPY")],
        s.now_ms + DAY_MS,
    )
    other_legs = [s.leg(s.alice, s.bob, 999), legs[1]]
    first_sides = [s.commit(s.alice, name, legs, deadline_ms) for name in range(1, 6)]
    matched, cancelled, rekeyed, overdue, _ = first_sides
    s.expect(
        *((instruction, COMMITTED) for instruction in first_sides),
        (s.commit(s.alice, 1, legs, deadline_ms), "ALREADY_COMMITTED"),
        (s.commit(s.bob, 1, other_legs, deadline_ms), "TERMS_DIFFER"),
        (s.commit(s.bob, 1, legs, deadline_ms + 1), "TERMS_DIFFER"),
        s.restrict(s.alder, s.alice, NO_DEBITS),
        (s.commit(s.bob, 1, legs, deadline_ms), "DECLINED"),
        s.restrict(s.alder, s.alice, NO_CREDITS, lift=NO_DEBITS),
        (s.commit(s.bob, 1, legs, deadline_ms), "DECLINED"),
        s.restrict(s.alder, s.alice, lift=NO_CREDITS),
        s.commit(s.bob, 1, legs, deadline_ms),
        (s.commit(s.alice, 1, legs, deadline_ms), "DEAL_SETTLED"),
        (s.resolve(s.alice, matched, CANCEL), "NOT_PENDING"),
    )
    s.expect(
        (s.resolve(s.bob, cancelled, CANCEL), "NOT_PENDING"),
        s.resolve(s.alice, cancelled, CANCEL),
        s.rekey(s.alice),
        (reversed_side := s.commit(s.bob, 3, legs, deadline_ms), COMMITTED),
    )
    s.expect(s.commit(s.alice, 3, legs, deadline_ms))
    s.skip_to(deadline_ms + 1)
    s.expect(
        (s.commit(s.bob, 4, legs, deadline_ms), "SETTLE_BY_PASSED"),
        (s.commit(s.bob, 4, legs, deadline_ms + HOUR_MS), COMMITTED),
        (s.commit(s.bob, 1, legs, deadline_ms + HOUR_MS), COMMITTED),
    )
    s.skip_to(deadline_ms + 2 * HOUR_MS)
    s.sweep()
    expected = ["SETTLED", "CANCELLED", "KEYS_REPLACED", "UNMATCHED", "UNMATCHED", "SETTLED"]
    assert [s.final_label(instruction) for instruction in (*first_sides, reversed_side)] == expected
    assert s.ended[s.digest(rekeyed)].height < s.ended[s.digest(overdue)].height


def expiry(play: HistoryBuilder) -> None:
    """Expire more authorizations than one block can, and then delete every marker."""
    s = Scenario(play)
    deadline_ms = s.now_ms + 60_000
    pending = [
        s.authorize(s.alice, s.bob, 1 + index, settle_by_ms=deadline_ms) for index in range(22)
    ]
    s.expect(
        *((instruction, AUTHORIZED) for instruction in pending), s.resolve(s.bob, pending[1], VOID)
    )
    s.skip_to(deadline_ms + 60_000)
    s.expect(*(s.resolve(s.bob, instruction, VOID) for instruction in pending[2:6]))
    assert len(s.outcomes) == 4 + 4 + 15
    s.sweep()
    s.skip_to(s.now_ms + 3 * HOUR_MS)
    s.sweep()
    assert s.record(b"due") is None


def queue_options(play: HistoryBuilder) -> None:
    """Cover the options that this level reserves for the next one."""
    s = Scenario(play)
    options = InstructionOption.MAY_QUEUE, InstructionOption.FOR_CUSTOMER
    s.expect(
        *(
            (s.split(s.alder, (s.birch, 1), options=int(option)), "QUEUES_NOT_ENABLED")
            for option in options
        )
    )


SCENES = (splits, reviews, authorizations, deals, expiry)
"""The scenes whose outcomes stay the same at later levels."""
