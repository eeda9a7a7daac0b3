"""Version 2 features: sums per pair, the legal threshold, kinds of customer and dormancy."""

import pytest
from msgspec.structs import replace

from tallystick.common.time_units import DAY_MS, HOUR_MS
from tallystick.services.fraud.account_profile import COUNTERPARTIES_MAX, DAYS, RECENT_PAYMENTS_MAX
from tallystick.services.fraud.features import UNKNOWN, Features, PaymentHistory
from tallystick.services.fraud.payment_record import CustomerKind, ObservedPayment, PaymentResult
from tallystick.services.fraud.synthetic.varied_patterns import VARIED_PATTERNS
from tallystick.services.fraud.synthetic.varied_towns import generate_varied_payments
from tests.unit.services.fraud.history_states import (
    decode_history,
    encode_history,
)

START_MS = 20_000 * DAY_MS


class FakeLedger:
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
        self.last_payment = replace(payment, **changes)
        payment_features = self.memory.compute_features(self.last_payment)
        self.memory.record_payment(self.last_payment)
        return payment_features


def test_payer_payee_totals_cover_week_and_month() -> None:
    ledger = FakeLedger()
    for day, amount_minor in ((0, 9_000_00), (1, 500_00), (23, 1_000_00), (24, 1_500_00)):
        ledger.pay(day, "victim", "scammer", amount_minor)
    ledger.pay(25, "victim", "landlord", 6_000_00)
    ledger.pay(26, "victim", "scammer", 7_000_00, result=PaymentResult.REJECTED)
    ledger.pay(27, "scammer", "victim", 600_00)
    result = ledger.pay(31, "victim", "scammer", 3_000_00)
    assert (result.pair_payments_week, result.pair_week_of_threshold) == (1, 45)
    assert (result.pair_payments_month, result.pair_month_of_threshold) == (3, 60)
    assert (result.pair_share_month, result.pair_returned_month) == (50, 10)
    assert (result.amount_of_pair_greatest, result.pair_age_hours) == (200, 31 * DAY_MS // HOUR_MS)


@pytest.mark.parametrize(
    ("minor", "near"), [(7_999_99, 0), (8_000_00, 1), (9_999_99, 1), (10_000_00, 0)]
)
def test_near_threshold_payments_count_for_both_parties(minor: int, near: int) -> None:
    ledger = FakeLedger()
    for day, payer in ((0, "a"), (2, "a"), (3, "b"), (7, "a")):
        ledger.pay(day, payer, "collector", minor)
    result = ledger.pay(7.5, "a", "collector", minor)
    counts = result.near_threshold_day, result.near_threshold_week, result.payee_near_threshold_week
    assert counts == (2 * near, 3 * near, 4 * near)


def test_missing_threshold_or_customer_type_gives_unknown_feature() -> None:
    result = FakeLedger().pay(
        0, "a", "b", 9_000_00, threshold_minor=0, payee_kind=CustomerKind.BUSINESS
    )
    assert result.amount_of_threshold == result.pair_month_of_threshold == UNKNOWN
    assert (result.near_threshold_week, result.payer_kind, result.payee_kind) == (0, UNKNOWN, 1)


def test_dormancy_survives_eviction_and_restart_for_a_week() -> None:
    ledger = FakeLedger()
    ledger.pay(0, "sleeper", "shop", 5_00)
    ledger.pay(100, "a", "b", 5_00)  # the sleeper's history has expired
    ledger.memory = decode_history(encode_history(ledger.memory))
    result = ledger.pay(200, "victim", "sleeper", 5_000_00)
    assert (result.dormant_days, result.payee_dormant_days) == (0, 200)
    assert ledger.pay(206, "sleeper", "abroad", 4_000_00).dormant_days == 200
    assert ledger.pay(208, "sleeper", "abroad", 1_00).dormant_days == 2


def test_history_state_stays_bounded() -> None:
    ledger = FakeLedger()
    for number in range(COUNTERPARTIES_MAX + 50):
        ledger.pay(0, "firm", f"worker {number}", 1_00)
    assert len(ledger.memory.activity(b"firm", ledger.last_payment).pairs) == COUNTERPARTIES_MAX
    for half_day in range(1, 100):
        ledger.pay(half_day / 2, "firm", "supplier", 1_00)
    pairs = ledger.memory.activity(b"firm", ledger.last_payment).pairs
    assert {payee: len(days) for payee, days in pairs.items()} == {b"supplier": DAYS}
    assert (
        len(ledger.memory.activity(b"supplier", ledger.last_payment).received)
        == RECENT_PAYMENTS_MAX
    )


def test_varied_payments_are_reproducible_and_complete() -> None:
    payments = generate_varied_payments(1, 8, 100)
    assert payments == generate_varied_payments(1, 8, 100)
    assert {labelled.pattern for labelled in payments} == {"", *VARIED_PATTERNS}
    assert {labelled.payment.payee_kind for labelled in payments if labelled.is_fraud} == set(
        CustomerKind
    )
