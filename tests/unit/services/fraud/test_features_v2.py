"""Version 2 features: sums per pair, the legal threshold, kinds of customer and dormancy."""

import pytest
from msgspec.structs import replace

from tallystick.services.fraud import features
from tallystick.services.fraud.account_profile import DAY_MS, DAYS, HOUR_MS, KNOWN_MAX, LAST_MAX
from tallystick.services.fraud.features import UNKNOWN, Features, PaymentHistory
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, PaymentResult
from tallystick.services.fraud.synthetic.varied_patterns import VARIED_PATTERNS
from tallystick.services.fraud.synthetic.varied_towns import generate_varied_payments

START_MS = 20_000 * DAY_MS


class Ledger:
    """Orders payments in an asset whose legal threshold is 10,000.00."""

    def __init__(self) -> None:
        self.memory = PaymentHistory()

    def pay(self, day: float, payer: str, payee: str, minor: int, **changes: object) -> Features:
        payment = ObservedPayment(
            self.memory.position + 1,
            START_MS + int(day * DAY_MS),
            payer.encode(),
            payee.encode(),
            "USD",
            minor,
            PaymentResult.SETTLED,
            threshold_minor=10_000_00,
        )
        self.last = replace(payment, **changes)
        found = self.memory.features(self.last)
        self.memory.take(self.last)
        return found


def test_payments_to_one_payee_add_up_over_a_week_and_a_month() -> None:
    ledger = Ledger()
    for day, minor in ((0, 9_000_00), (1, 500_00), (23, 1_000_00), (24, 1_500_00)):
        ledger.pay(day, "victim", "scammer", minor)
    ledger.pay(25, "victim", "landlord", 6_000_00)
    ledger.pay(26, "victim", "scammer", 7_000_00, went=PaymentResult.REFUSED)
    ledger.pay(27, "scammer", "victim", 600_00)
    found = ledger.pay(31, "victim", "scammer", 3_000_00)
    assert (found.pair_payments_week, found.pair_week_of_threshold) == (1, 45)
    assert (found.pair_payments_month, found.pair_month_of_threshold) == (3, 60)
    assert (found.pair_share_month, found.pair_returned_month) == (50, 10)
    assert (found.amount_of_pair_greatest, found.pair_age_hours) == (200, 31 * DAY_MS // HOUR_MS)


@pytest.mark.parametrize(
    ("minor", "near"), [(7_999_99, 0), (8_000_00, 1), (9_999_99, 1), (10_000_00, 0)]
)
def test_payments_near_the_threshold_are_counted_for_payer_and_payee(minor: int, near: int) -> None:
    ledger = Ledger()
    for day, payer in ((0, "a"), (2, "a"), (3, "b"), (7, "a")):
        ledger.pay(day, payer, "collector", minor)
    found = ledger.pay(7.5, "a", "collector", minor)
    counts = found.near_threshold_day, found.near_threshold_week, found.payee_near_threshold_week
    assert counts == (2 * near, 3 * near, 4 * near)


def test_an_unknown_threshold_or_kind_is_marked_as_unknown() -> None:
    found = Ledger().pay(0, "a", "b", 9_000_00, threshold_minor=0, payee_kind=CustomerKind.BUSINESS)
    assert found.amount_of_threshold == found.pair_month_of_threshold == UNKNOWN
    assert (found.near_threshold_week, found.payer_kind, found.payee_kind) == (0, UNKNOWN, 1)


def test_dormancy_outlasts_the_history_and_a_restart_and_shows_for_a_week() -> None:
    ledger = Ledger()
    ledger.pay(0, "sleeper", "shop", 5_00)
    ledger.pay(100, "a", "b", 5_00)  # evicts the sleeper's history
    ledger.memory = PaymentHistory.restored(ledger.memory.dump())
    found = ledger.pay(200, "victim", "sleeper", 5_000_00)
    assert (found.dormant_days, found.payee_dormant_days) == (0, 200)
    assert ledger.pay(206, "sleeper", "abroad", 4_000_00).dormant_days == 200
    assert ledger.pay(208, "sleeper", "abroad", 1_00).dormant_days == 2


def test_the_state_stays_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "HISTORIES_MAX", 10)
    ledger = Ledger()
    for number in range(KNOWN_MAX + 50):
        ledger.pay(0, "firm", f"worker {number}", 1_00)
    assert len(ledger.memory.activity(b"firm", ledger.last).pairs) == KNOWN_MAX
    assert len(ledger.memory._expired) == 10
    for half_day in range(1, 100):
        ledger.pay(half_day / 2, "firm", "supplier", 1_00)
    pairs = ledger.memory.activity(b"firm", ledger.last).pairs
    assert {payee: len(days) for payee, days in pairs.items()} == {b"supplier": DAYS}
    assert len(ledger.memory.activity(b"supplier", ledger.last).received) == LAST_MAX


def test_a_varied_town_is_reproducible_and_has_every_pattern_and_kind() -> None:
    town = generate_varied_payments(1, 8, 100)
    assert town == generate_varied_payments(1, 8, 100)
    assert {each.pattern for each in town} == {"", *VARIED_PATTERNS}
    assert {each.payment.payee_kind for each in town if each.is_fraud} == set(CustomerKind)
