"""Money that a pending payment did not move stops counting towards amount limits at level 7."""

from random import Random

import pytest

from tallystick.contracts.aml.control_state import SENT, ControlState, ensure_counter_rings
from tallystick.contracts.aml.counters import get_column_index
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.transactions import Ruling
from tallystick.network.wire.transactions.controls import Period
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.history_builder import HOUR_MS
from tests.vectors.levels.instructions import AUTHORIZED, CANCEL, CAPTURE, COMMITTED, VOID
from tests.vectors.levels.scenario import DAY_MS, Scenario


def limit_alice(s, period=Period.DAY, threshold=1_000):
    return s.set_limits(
        s.alder, limit_row("sent_amount", threshold, period, visible=True), holder=s.alice
    )


def expect_headroom(s, amount, reason="LIMIT_EXCEEDED"):
    s.expect((s.transfer(s.alice, s.bob, amount + 1), reason), s.transfer(s.alice, s.bob, amount))


@pytest.mark.parametrize(("level", "headroom"), [(6, 100), (7, 700)])
def test_partial_capture_frees_remainder_of_rolling_limit(level, headroom):
    s = Scenario(level)
    authorization = s.authorize(s.alice, s.bob, 900)
    s.expect(s.change_rules({(4, "EUR"): 1_000}))
    s.expect((authorization, AUTHORIZED), s.resolve(s.bob, authorization, CAPTURE, 300))
    expect_headroom(s, headroom, "ROLLING_TOTAL")


def test_void_frees_rolling_limit_within_same_block():
    s = Scenario(7)
    authorization = s.authorize(s.alice, s.bob, 900)
    s.expect(s.change_rules({(4, "EUR"): 1_000}))
    s.expect((authorization, AUTHORIZED))
    s.expect(
        (s.transfer(s.alice, s.bob, 101), "ROLLING_TOTAL"),
        s.resolve(s.bob, authorization, VOID),
        s.transfer(s.alice, s.bob, 1_000),
    )


def test_withdrawing_deal_frees_limit_only_for_senders_legs():
    s = Scenario(7)
    legs = s.leg(s.alice, s.bob, 900), s.leg(s.bob, s.alice, 50)
    side = s.commit(s.alice, 1, legs, s.now_ms + HOUR_MS)
    s.expect(limit_alice(s), s.transfer(s.alice, s.bob, 100), (side, COMMITTED))
    s.expect(s.resolve(s.alice, side, CANCEL))
    expect_headroom(s, 900)


def test_void_after_bucket_expiry_keeps_newer_payments_counted():
    s = Scenario(7)
    authorization = s.authorize(s.alice, s.bob, 900)
    s.expect(limit_alice(s), (authorization, AUTHORIZED))
    s.skip_to(s.now_ms + 2 * DAY_MS)
    s.expect(s.transfer(s.alice, s.bob, 800), s.resolve(s.bob, authorization, VOID))
    expect_headroom(s, 200)


def test_void_does_not_reduce_counter_started_later():
    s = Scenario(7)
    authorization = s.authorize(s.alice, s.bob, 900)
    s.expect(
        (authorization, AUTHORIZED),
        limit_alice(s),
        s.transfer(s.alice, s.bob, 800),
        s.resolve(s.bob, authorization, VOID),
    )
    expect_headroom(s, 200)


def test_void_does_not_reduce_payment_count():
    s = Scenario(7)
    authorization = s.authorize(s.alice, s.bob, 900)
    count_limit = s.set_limits(
        s.alder, limit_row("sent_count", 1, Period.DAY, visible=True), holder=s.alice
    )
    s.expect(count_limit, (authorization, AUTHORIZED), s.resolve(s.bob, authorization, VOID))
    s.expect((s.transfer(s.alice, s.bob, 1), "LIMIT_EXCEEDED"))


@pytest.mark.parametrize(("ruling", "headroom"), [(Ruling.DENY, 500), (Ruling.LET_GO, 100)])
def test_held_payment_stops_counting_toward_limit_unless_released(ruling, headroom):
    s = Scenario(7)
    rows = (
        limit_row("sent_amount", 1_000, Period.DAY, visible=True),
        limit_row("sent_amount", 600, action=HOLD),
    )
    held = s.payment(s.alice, s.bob, 900 if ruling == Ruling.LET_GO else 700)
    s.expect(s.set_limits(s.alder, *rows, holder=s.alice), (held, HELD))
    s.expect(s.decide(s.reviewer, held, ruling))
    if ruling == Ruling.DENY:
        s.expect(s.transfer(s.alice, s.bob, 500))
    expect_headroom(s, headroom)


def test_authorization_from_before_upgrade_still_counts_toward_limit():
    s = Scenario(6)
    authorization = s.authorize(s.alice, s.bob, 900)
    s.expect(limit_alice(s), (authorization, AUTHORIZED))
    s.upgrade()
    s.expect(s.resolve(s.bob, authorization, VOID))
    expect_headroom(s, 100)


def test_saturated_bucket_is_never_reduced():
    tally = ensure_counter_rings(ControlState().get_flow_counters("EUR"), SENT, 0b111, HOUR_MS)
    tally.amount_minor, tally.payments = AMOUNT_MINOR_MAX + 5, 2
    tally.subtract(AMOUNT_MINOR_MAX, HOUR_MS, 0b111, HOUR_MS)
    assert tally.earlier[get_column_index(Period.DAY, False)] == AMOUNT_MINOR_MAX


@pytest.mark.parametrize("seed", range(6))
def test_daily_total_equals_paid_plus_reserved(seed):
    rng, s = Random(seed), Scenario(7)
    counted, open_authorizations = {}, []
    s.expect(limit_alice(s, threshold=5_000))
    for _ in range(25):
        s.skip_to(s.now_ms + rng.choice((0, 400_000, 5 * HOUR_MS)))
        if open_authorizations and rng.random() < 0.5:
            authorization = open_authorizations.pop(rng.randrange(len(open_authorizations)))
            captured = rng.choice((0, rng.randint(1, authorization.legs[0].amount_minor)))
            s.expect(s.resolve(s.bob, authorization, CAPTURE if captured else VOID, captured))
            counted[authorization.id] = counted[authorization.id][0], captured
        else:
            authorization = s.authorize(s.alice, s.bob, amount := rng.randint(1, 150))
            counted[authorization.id] = s.now_ms // HOUR_MS, amount
            open_authorizations.append(authorization)
            s.expect((authorization, AUTHORIZED))
    oldest_hour = s.now_ms // HOUR_MS - 24
    expect_headroom(
        s, 5_000 - sum(amount for hour, amount in counted.values() if hour >= oldest_hour)
    )
