"""A payment's features describe it relative to earlier payments and depend only on ledger order."""

from hashlib import sha256
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.common.time_units import DAY_MS, HOUR_MS
from tallystick.services.fraud.account_profile import COUNTERPARTIES_MAX, RECENT_PAYMENTS_MAX
from tallystick.services.fraud.features import HISTORY_EXPIRY_MS, UNKNOWN, Features, PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tests.unit.services.fraud.history_states import decode_history, encode_history

START_MS = 1_800_000_000_000 // DAY_MS * DAY_MS
LIMIT = 1_000_00


def account_id(name: object) -> bytes:
    return sha256(str(name).encode()).digest()[:20]


class FakeLedger:
    """A fake ledger that orders payments and computes each one's features before adding it to the
    history.
    """

    def __init__(self) -> None:
        self.memory = PaymentHistory()
        self.now_ms = START_MS

    def pay(
        self,
        payer: object,
        payee: object,
        minor: int,
        result: PaymentResult = PaymentResult.SETTLED,
        later_ms: int = 0,
    ) -> Features:
        self.now_ms += later_ms
        position = self.memory.position + 1
        payment = ObservedPayment(
            position, self.now_ms, account_id(payer), account_id(payee), "USD", minor, result, LIMIT
        )
        payment_features = self.memory.compute_features(payment)
        self.memory.record_payment(payment)
        return payment_features


def test_first_payment_has_unknown_history_features() -> None:
    result = FakeLedger().pay("alice", "bob", 50_00)
    assert (result.sent_hour, result.sent_day, result.payers_day) == (0, 0, 0)
    assert result.amount_of_limit == 5
    unknown = (
        result.payee_known_days,
        result.amount_of_usual,
        result.amount_of_greatest,
        result.passed_on,
        result.minutes_since_got,
        result.payer_days,
        result.silent_days,
        result.payee_days,
    )
    assert set(unknown) == {UNKNOWN}


def test_rapid_payments_at_limit_are_counted() -> None:
    ledger = FakeLedger()
    for _ in range(4):
        ledger.pay("alice", "bob", LIMIT, later_ms=3_000)
    result = ledger.pay("alice", "bob", LIMIT, later_ms=3_000)
    assert (result.sent_hour, result.same_amount_day, result.just_below_day) == (4, 4, 5)
    assert result.amount_of_limit == 100


@pytest.mark.parametrize(("minor", "counts"), [(899_99, 0), (900_00, 1), (LIMIT, 1), (1_000_01, 0)])
def test_near_limit_feature_covers_90_to_100_percent_of_limit(minor: int, counts: int) -> None:
    assert FakeLedger().pay("alice", "bob", minor).just_below_day == counts


def test_new_payee_burst_is_compared_with_previous_month() -> None:
    ledger = FakeLedger()
    for day in range(28):
        ledger.pay("alice", "landlord" if day % 7 else f"shop {day}", 20_00, later_ms=DAY_MS)
    ledger.now_ms += DAY_MS
    for number in range(12):
        result = ledger.pay("alice", f"mule {number}", 90_00, later_ms=60_000)
    assert (result.new_payees_hour, result.sent_hour) == (11, 11)
    assert result.new_payees_month == 5  # the landlord, and a shop in each later week
    assert result.sent_usual == 100  # once a day
    assert result.amount_of_usual == result.amount_of_greatest == 450


def test_pass_through_activity_appears_in_payer_and_payee_features() -> None:
    ledger = FakeLedger()
    for number in range(8):
        ledger.pay(f"victim {number}", "mule", 100_00, later_ms=60_000)
    result = ledger.pay("mule", "boss", 790_00, later_ms=10 * 60_000)
    assert (result.payers_day, result.passed_on, result.minutes_since_got) == (8, 98, 10)
    result = ledger.pay("late victim", "mule", 100_00)
    assert (result.payee_payers_day, result.payee_new_payers_day, result.payee_passed_on) == (
        8,
        8,
        98,
    )
    assert ledger.pay("boss", "mule", 1_00).comes_back == 1


def test_daily_window_ends_within_25_hours() -> None:
    ledger = FakeLedger()
    ledger.pay("alice", "bob", 1_00)
    assert ledger.pay("alice", "bob", 1_00, later_ms=24 * HOUR_MS).sent_day == 1
    assert ledger.pay("alice", "bob", 1_00, later_ms=25 * HOUR_MS).sent_day == 0


def test_refused_payments_do_not_register_payees() -> None:
    ledger = FakeLedger()
    for number in range(50):
        ledger.pay("alice", f"made up {number}", 1_00, PaymentResult.REJECTED)
    assert len(ledger.memory) == 1
    ledger.pay("alice", "bob", 1_00, PaymentResult.REJECTED)
    result = ledger.pay("alice", "bob", 1_00)
    assert (result.refused_day, result.payee_known_days) == (51, UNKNOWN)


def test_held_payment_counts_once_and_credits_on_release() -> None:
    ledger = FakeLedger()
    ledger.pay("alice", "bob", 700_00, PaymentResult.PENDING)
    assert ledger.pay("bob", "carol", 1_00).minutes_since_got == UNKNOWN
    ledger.pay("alice", "bob", 700_00, PaymentResult.RELEASED, later_ms=HOUR_MS)
    assert ledger.pay("bob", "carol", 1_00).minutes_since_got == 0
    assert ledger.pay("alice", "bob", 1_00).sent_day == 1


def random_payments(seed: int, count: int = 400) -> list[ObservedPayment]:
    """Return random payments among a few accounts, with gaps of up to four months."""
    rng, now_ms, payments = Random(seed), START_MS, []
    for position in range(count):
        now_ms += rng.choice(
            (0, 0, 500, 60_000, HOUR_MS, 5 * DAY_MS, 120 * DAY_MS if position % 97 == 0 else 0)
        )
        payer, payee = (account_id(rng.randrange(12)) for _ in range(2))
        amount_minor = rng.choice((LIMIT, 2**63 - 1, rng.randint(1, 500_00)))
        result, asset = (
            rng.choice((PaymentResult.SETTLED, *PaymentResult)),
            rng.choice(("EUR", "USD")),
        )
        payments.append(
            ObservedPayment(position, now_ms, payer, payee, asset, amount_minor, result, LIMIT)
        )
    return payments


def replay_with_restarts(
    payments: list[ObservedPayment], restart_at: frozenset[int] = frozenset()
) -> tuple[list[Features], bytes]:
    """Return all features and the final history, simulating a restart at each index in
    `restart_at`.
    """
    history, all_features = PaymentHistory(), []
    for index, payment in enumerate(payments):
        if index in restart_at:
            history = decode_history(encode_history(history))
        all_features.append(history.compute_features(payment))
        history.record_payment(payment)
    return all_features, encode_history(history)


@pytest.mark.parametrize("seed", range(8))
def test_features_are_unaffected_by_restarts(seed: int) -> None:
    payments = random_payments(seed)
    restart_at = frozenset(Random(seed).sample(range(len(payments)), 40))
    assert replay_with_restarts(payments, restart_at) == replay_with_restarts(payments)


def test_computing_features_does_not_change_history() -> None:
    payments = random_payments(3)
    queried, history = PaymentHistory(), PaymentHistory()
    for payment, other in zip(payments, reversed(payments), strict=True):
        queried.compute_features(replace(other, time_ms=payment.time_ms))
        queried.record_payment(payment)
        history.record_payment(payment)
    assert encode_history(queried) == encode_history(history)


def test_account_history_expires_after_three_months() -> None:
    ledger = FakeLedger()
    ledger.pay("alice", "bob", 1_00)
    assert ledger.pay("alice", "carol", 1_00, later_ms=HISTORY_EXPIRY_MS).silent_days == 93
    assert ledger.pay("alice", "carol", 1_00, later_ms=HISTORY_EXPIRY_MS + 1).silent_days == UNKNOWN


def test_per_account_history_is_bounded() -> None:
    ledger = FakeLedger()
    for number in range(COUNTERPARTIES_MAX + 50):
        ledger.pay("shop", f"supplier {number}", 1_00)
        ledger.pay(f"customer {number}", "shop", 1_00)
    result = ledger.pay("shop", "supplier 0", 1_00)
    assert (result.payees_day, result.payers_day, result.sent_hour) == (
        COUNTERPARTIES_MAX,
        COUNTERPARTIES_MAX,
        RECENT_PAYMENTS_MAX,
    )
    assert result.sent_day == COUNTERPARTIES_MAX + 50


def test_out_of_order_or_duplicate_payment_raises_invariant_error() -> None:
    ledger = FakeLedger()
    ledger.pay("alice", "bob", 1_00)
    with pytest.raises(InvariantError):
        ledger.pay("alice", "bob", 1_00, later_ms=-1)
    ledger.memory.position -= 1
    duplicate = ObservedPayment(
        0, START_MS, account_id(1), account_id(2), "USD", 1, PaymentResult.SETTLED
    )
    ledger.memory.record_payment(duplicate)
    with pytest.raises(InvariantError):
        ledger.memory.record_payment(duplicate)
