"""The scenes that protocol level 5 adds to the golden history. Each states the outcomes it expects.

These scenes are frozen with their level. Put new tests in `tests/unit/contracts`.
"""

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.wire.transactions import Redeem
from tallystick.network.wire.transactions.controls import Period
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tests.ledger_actions import row
from tests.vectors.levels.controls import BLOCK, HELD, NO_CREDITS, NO_DEBITS, NOBODY, REVIEW
from tests.vectors.levels.play import HOUR_MS, Play
from tests.vectors.levels.scenario import DAY_MS, Scenario

RELEASE, DENY, CANCEL, CAPTURE, VOID = ResolveAction
MAY_HOLD = int(InstructionOption.MAY_HOLD)
AUTHORIZED, COMMITTED = "AWAITING_CAPTURE", "AWAITING_COUNTERPARTY"


def splits(play: Play) -> None:
    """Cover splits in one and two assets under limit rows, and redemption."""
    s = Scenario(play)
    s.expect(
        s.split(s.bob, (s.alice, 90), (s.carol, 10), (s.alice, 7, "JPY")),
        (s.split(s.bob, (s.alice, 1), settle_by_ms=s.now_ms - 1), "SETTLE_BY_PASSED"),
        (s.split(s.bob, (s.alice, 1), (s.carol, 1, "USD")), "UNKNOWN_ASSET"),
        (s.split(s.bob, (s.alice, 1), (s.bob, 1)), "SAME_ACCOUNT"),
        (s.split(s.bob, (s.alice, 1), (NOBODY, 1)), "UNKNOWN_CREDITOR"),
        (s.split(s.bob, (s.alice, 1), (s.carol, 9_994, "JPY")), "INSUFFICIENT_FUNDS"),
        s.limits(s.alder, row("sent_amount", 100, visible=True), row("sent_count", 4, Period.DAY), holder=s.alice),
        s.limits(s.birch, row("received_amount", 60, Period.DAY), for_bank=True),
        (s.split(s.alice, (s.bob, 50), (s.carol, 51)), "LIMIT_EXCEEDED"),
        (s.split(s.alice, (s.bob, 30), (s.carol, 61)), "DECLINED"),
        s.split(s.alice, (s.bob, 60), (s.carol, 40)),
        (s.split(s.alice, (s.savings, 1), (s.carol, 1), (s.blocked, 1)), "DECLINED"),
    )  # fmt: skip
    s.expect(
        s.limits(s.birch, for_bank=True),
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


def reviews(play: Play) -> None:
    """Cover instructions that are held over a weekend, with dual approval."""
    s = Scenario(play)
    held = [s.split(s.alice, (s.bob, 100 + at), (s.carol, 1), options=MAY_HOLD) for at in range(6)]
    released, denied, cancelled, frozen, rekeyed, expired = held
    s.expect(
        s.appoint(two_above=100),
        s.limits(s.alder, row("sent_amount", 100, action=HOLD), holder=s.alice),
        (s.split(s.alice, (s.bob, 100), (s.carol, 1)), "DECLINED"),
        (s.authorize(s.alice, s.bob, 101), "DECLINED"),
        *((each, HELD) for each in held),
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
    s.expect((s.resolve(s.deputy, expired, RELEASE), "NOT_PENDING"), s.resolve(s.alice, expired, CANCEL))  # fmt: skip
    ends = ["SETTLED", "DENIED", "CANCELLED", "DECLINED", "KEYS_REPLACED", "NOBODY_DECIDED"]
    assert [s.end_of(each) for each in held] == ends


def authorizations(play: Play) -> None:
    """Cover capture, void, denial and expiry, restrictions in between, and rule R04."""
    s = Scenario(play)
    made = [s.authorize(s.alice, s.bob, 100 + at) for at in range(6)]
    part, whole, voided, denied, late, swept = made
    s.expect(
        (s.authorize(s.alice, s.bob, 1, capturer=NOBODY), "UNKNOWN_CREDITOR"),
        *((each, AUTHORIZED) for each in made),
        s.resolve(s.bob, whole, CAPTURE),
        s.rules({(4, "EUR"): 700}),
    )
    s.expect(
        (s.transfer(s.alice, s.bob, 86), "ROLLING_TOTAL"),
        s.transfer(s.alice, s.bob, 85),
        s.rules({(4, "EUR"): 10**8}),
        (s.resolve(s.alice, part, CANCEL), "NOT_CANCELLABLE"),
        (s.resolve(s.carol, part, CAPTURE), "NOT_PENDING"),
        (s.resolve(s.reviewer, part, RELEASE), "NOT_PENDING"),
        (s.resolve(s.bob, part, CAPTURE, payment=bytes(32)), "NOT_PENDING"),
        (s.resolve(s.bob, part, CAPTURE, asset="JPY"), "PAYMENT_DIFFERS"),
        (s.resolve(s.bob, part, CAPTURE, 101), "CAPTURE_TOO_LARGE"),
        s.restrict(s.alder, s.alice, REVIEW),
        (s.resolve(s.bob, part, CAPTURE, 95), "DECLINED"),
        s.restrict(s.alder, s.alice, BLOCK, lift=REVIEW, amount_minor=9_305),
        (s.resolve(s.bob, part, CAPTURE, 96), "DECLINED"),
        s.link(s.alder, 4, s.alice, s.deputy),
        (s.resolve(s.deputy, denied, DENY), "NOT_PENDING"),
        s.rekey(s.alice),
        s.resolve(s.bob, part, CAPTURE, 95),
        (s.resolve(s.bob, part, CAPTURE, 5), "ALREADY_CAPTURED"),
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
    s.expect((again := s.authorize(s.alice, s.bob, 1, id=swept.id), AUTHORIZED), s.resolve(s.bob, again, VOID))  # fmt: skip
    ends = ["SETTLED", "SETTLED", "VOIDED", "DENIED", *["AUTHORIZATION_EXPIRED"] * 2]
    assert [s.end_of(each) for each in made] == ends


def deals(play: Play) -> None:
    """Cover matching, differing terms, a restricted side, cancellation, new keys and expiry."""
    s = Scenario(play)
    legs, by_ms = [s.leg(s.alice, s.bob, 998), s.leg(s.bob, s.alice, 10, "JPY")], s.now_ms + DAY_MS
    other = [s.leg(s.alice, s.bob, 999), legs[1]]
    first = [s.commit(s.alice, name, legs, by_ms) for name in range(1, 6)]
    matched, cancelled, rekeyed, overdue, _ = first
    s.expect(
        *((each, COMMITTED) for each in first),
        (s.commit(s.alice, 1, legs, by_ms), "ALREADY_COMMITTED"),
        (s.commit(s.bob, 1, other, by_ms), "TERMS_DIFFER"),
        (s.commit(s.bob, 1, legs, by_ms + 1), "TERMS_DIFFER"),
        s.restrict(s.alder, s.alice, NO_DEBITS),
        (s.commit(s.bob, 1, legs, by_ms), "DECLINED"),
        s.restrict(s.alder, s.alice, NO_CREDITS, lift=NO_DEBITS),
        (s.commit(s.bob, 1, legs, by_ms), "DECLINED"),
        s.restrict(s.alder, s.alice, lift=NO_CREDITS),
        s.commit(s.bob, 1, legs, by_ms),
        (s.commit(s.alice, 1, legs, by_ms), "DEAL_SETTLED"),
        (s.resolve(s.alice, matched, CANCEL), "NOT_PENDING"),
    )
    s.expect(
        (s.resolve(s.bob, cancelled, CANCEL), "NOT_PENDING"),
        s.resolve(s.alice, cancelled, CANCEL),
        s.rekey(s.alice),
        (turned := s.commit(s.bob, 3, legs, by_ms), COMMITTED),
    )
    s.expect(s.commit(s.alice, 3, legs, by_ms))
    s.skip_to(by_ms + 1)
    s.expect(
        (s.commit(s.bob, 4, legs, by_ms), "SETTLE_BY_PASSED"),
        (s.commit(s.bob, 4, legs, by_ms + HOUR_MS), COMMITTED),
        (s.commit(s.bob, 1, legs, by_ms + HOUR_MS), COMMITTED),
    )
    s.skip_to(by_ms + 2 * HOUR_MS)
    s.sweep()
    ends = ["SETTLED", "CANCELLED", "KEYS_REPLACED", "UNMATCHED", "UNMATCHED", "SETTLED"]
    assert [s.end_of(each) for each in (*first, turned)] == ends
    assert s.ended[s.digest(rekeyed)].height < s.ended[s.digest(overdue)].height


def expiry(play: Play) -> None:
    """Expire more authorizations than one block can, and then delete every marker."""
    s = Scenario(play)
    by_ms = s.now_ms + 60_000
    made = [s.authorize(s.alice, s.bob, 1 + at, settle_by_ms=by_ms) for at in range(22)]
    s.expect(*((each, AUTHORIZED) for each in made), s.resolve(s.bob, made[1], VOID))
    s.skip_to(by_ms + 60_000)
    s.expect(*(s.resolve(s.bob, each, VOID) for each in made[2:6]))
    assert len(s.outcomes) == 4 + 4 + 15
    s.sweep()
    s.skip_to(s.now_ms + 3 * HOUR_MS)
    s.sweep()
    assert s.record(b"due") is None


def queue_options(play: Play) -> None:
    """Cover the options that this level reserves for the next one."""
    s = Scenario(play)
    options = InstructionOption.MAY_QUEUE, InstructionOption.FOR_CUSTOMER
    s.expect(*((s.split(s.alder, (s.birch, 1), options=int(each)), "QUEUES_NOT_ENABLED") for each in options))  # fmt: skip


SCENES = (splits, reviews, authorizations, deals, expiry)
"""The scenes whose outcomes stay the same at later levels."""
