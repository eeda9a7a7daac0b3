"""A payment's features describe it relative to earlier payments and depend only on ledger order."""

from hashlib import sha256
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.services.fraud import features
from tallystick.services.fraud.account_profile import DAY_MS, HOUR_MS, KNOWN_MAX, LAST_MAX
from tallystick.services.fraud.features import HISTORY_EXPIRY_MS, UNKNOWN, Features, PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult

START_MS = 1_800_000_000_000 // DAY_MS * DAY_MS
LIMIT = 1_000_00


def account(name: object) -> bytes:
    return sha256(str(name).encode()).digest()[:20]


class Ledger:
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
        went: PaymentResult = PaymentResult.SETTLED,
        later_ms: int = 0,
    ) -> Features:
        self.now_ms += later_ms
        place = self.memory.position + 1
        payment = ObservedPayment(
            place, self.now_ms, account(payer), account(payee), "USD", minor, went, LIMIT
        )
        found = self.memory.features(payment)
        self.memory.take(payment)
        return found


def test_the_first_payment_has_nothing_to_compare_with() -> None:
    found = Ledger().pay("alice", "bob", 50_00)
    assert (found.sent_hour, found.sent_day, found.payers_day) == (0, 0, 0)
    assert found.amount_of_limit == 5
    unknown = (
        found.payee_known_days, found.amount_of_usual, found.amount_of_greatest, found.passed_on,
        found.minutes_since_got, found.payer_days, found.silent_days, found.payee_days,
    )  # fmt: skip
    assert set(unknown) == {UNKNOWN}


def test_exactly_the_limit_five_times_within_15_seconds_shows() -> None:
    ledger = Ledger()
    for _ in range(4):
        ledger.pay("alice", "bob", LIMIT, later_ms=3_000)
    found = ledger.pay("alice", "bob", LIMIT, later_ms=3_000)
    assert (found.sent_hour, found.same_amount_day, found.just_below_day) == (4, 4, 5)
    assert found.amount_of_limit == 100


@pytest.mark.parametrize(("minor", "counts"), [(899_99, 0), (900_00, 1), (LIMIT, 1), (1_000_01, 0)])
def test_just_below_the_limit_is_from_nine_tenths_up_to_the_limit(minor: int, counts: int) -> None:
    assert Ledger().pay("alice", "bob", minor).just_below_day == counts


def test_a_burst_of_new_payees_stands_against_the_month_before() -> None:
    ledger = Ledger()
    for day in range(28):
        ledger.pay("alice", "landlord" if day % 7 else f"shop {day}", 20_00, later_ms=DAY_MS)
    ledger.now_ms += DAY_MS
    for number in range(12):
        found = ledger.pay("alice", f"mule {number}", 90_00, later_ms=60_000)
    assert (found.new_payees_hour, found.sent_hour) == (11, 11)
    assert found.new_payees_month == 5  # the landlord, and a shop in each later week
    assert found.sent_usual == 100  # once a day
    assert found.amount_of_usual == found.amount_of_greatest == 450


def test_money_that_only_passes_through_shows_at_both_ends() -> None:
    ledger = Ledger()
    for number in range(8):
        ledger.pay(f"victim {number}", "mule", 100_00, later_ms=60_000)
    found = ledger.pay("mule", "boss", 790_00, later_ms=10 * 60_000)
    assert (found.payers_day, found.passed_on, found.minutes_since_got) == (8, 98, 10)
    found = ledger.pay("late victim", "mule", 100_00)
    assert (found.payee_payers_day, found.payee_new_payers_day, found.payee_passed_on) == (8, 8, 98)
    assert ledger.pay("boss", "mule", 1_00).comes_back == 1


def test_a_window_of_a_day_ends_after_25_hours_at_the_latest() -> None:
    ledger = Ledger()
    ledger.pay("alice", "bob", 1_00)
    assert ledger.pay("alice", "bob", 1_00, later_ms=24 * HOUR_MS).sent_day == 1
    assert ledger.pay("alice", "bob", 1_00, later_ms=25 * HOUR_MS).sent_day == 0


def test_refused_payments_make_no_payee_known_and_remember_no_account_that_somebody_made_up() -> (
    None
):
    ledger = Ledger()
    for number in range(50):
        ledger.pay("alice", f"made up {number}", 1_00, PaymentResult.REFUSED)
    assert len(ledger.memory) == 1
    ledger.pay("alice", "bob", 1_00, PaymentResult.REFUSED)
    found = ledger.pay("alice", "bob", 1_00)
    assert (found.refused_day, found.payee_known_days) == (51, UNKNOWN)


def test_a_payment_that_waited_counts_once_as_sent_and_its_money_when_it_moves() -> None:
    ledger = Ledger()
    ledger.pay("alice", "bob", 700_00, PaymentResult.WAITS)
    assert ledger.pay("bob", "carol", 1_00).minutes_since_got == UNKNOWN
    ledger.pay("alice", "bob", 700_00, PaymentResult.LET_GO, later_ms=HOUR_MS)
    assert ledger.pay("bob", "carol", 1_00).minutes_since_got == 0
    assert ledger.pay("alice", "bob", 1_00).sent_day == 1


def anything(seed: int, count: int = 400) -> list[ObservedPayment]:
    """Return random payments among a few accounts, with gaps of up to four months."""
    draw, now_ms, payments = Random(seed), START_MS, []
    for place in range(count):
        now_ms += draw.choice(
            (0, 0, 500, 60_000, HOUR_MS, 5 * DAY_MS, 120 * DAY_MS * (place % 97 == 0))
        )
        payer, payee = (account(draw.randrange(12)) for _ in range(2))
        minor = draw.choice((LIMIT, 2**63 - 1, draw.randint(1, 500_00)))
        went, asset = (
            draw.choice((PaymentResult.SETTLED, *PaymentResult)),
            draw.choice(("EUR", "USD")),
        )
        payments.append(ObservedPayment(place, now_ms, payer, payee, asset, minor, went, LIMIT))
    return payments


def streamed(
    payments: list[ObservedPayment], cuts: frozenset[int] = frozenset()
) -> tuple[list[Features], bytes]:
    """Return all features and the final history, simulating a restart at each index in `cuts`."""
    memory, found = PaymentHistory(), []
    for number, payment in enumerate(payments):
        if number in cuts:
            memory = PaymentHistory.restored(memory.dump())
        found.append(memory.features(payment))
        memory.take(payment)
    return found, memory.dump()


@pytest.mark.parametrize("seed", range(8))
def test_features_are_the_same_wherever_the_stream_is_cut(seed: int) -> None:
    payments = anything(seed)
    cuts = frozenset(Random(seed).sample(range(len(payments)), 40))
    assert streamed(payments, cuts) == streamed(payments)


def test_looking_changes_nothing() -> None:
    payments = anything(3)
    curious, memory = PaymentHistory(), PaymentHistory()
    for payment, other in zip(payments, reversed(payments), strict=True):
        curious.features(replace(other, time_ms=payment.time_ms))
        curious.take(payment)
        memory.take(payment)
    assert curious.dump() == memory.dump()


def test_an_account_that_was_silent_for_three_months_is_new_again() -> None:
    ledger = Ledger()
    ledger.pay("alice", "bob", 1_00)
    assert ledger.pay("alice", "carol", 1_00, later_ms=HISTORY_EXPIRY_MS).silent_days == 93
    assert ledger.pay("alice", "carol", 1_00, later_ms=HISTORY_EXPIRY_MS + 1).silent_days == UNKNOWN
    assert len(ledger.memory) == 2  # Bob has expired


def test_one_busy_account_has_a_bound() -> None:
    ledger = Ledger()
    for number in range(KNOWN_MAX + 50):
        ledger.pay("shop", f"supplier {number}", 1_00)
        ledger.pay(f"customer {number}", "shop", 1_00)
    found = ledger.pay("shop", "supplier 0", 1_00)
    assert (found.payees_day, found.payers_day, found.sent_hour) == (KNOWN_MAX, KNOWN_MAX, LAST_MAX)
    assert found.sent_day == KNOWN_MAX + 50


def test_too_many_accounts_push_out_the_most_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "HISTORIES_MAX", 3)
    ledger = Ledger()
    for payer in ("alice", "bob", "carol"):
        ledger.pay(payer, "shop", 1_00)
    assert len(ledger.memory) == 3
    assert ledger.pay("alice", "shop", 1_00).payer_days == UNKNOWN


def test_a_clock_that_runs_backwards_or_a_payment_that_comes_twice_stops_at_once() -> None:
    ledger = Ledger()
    ledger.pay("alice", "bob", 1_00)
    with pytest.raises(InvariantError):
        ledger.pay("alice", "bob", 1_00, later_ms=-1)
    ledger.memory.position -= 1
    again = ObservedPayment(0, START_MS, account(1), account(2), "USD", 1, PaymentResult.SETTLED)
    ledger.memory.take(again)
    with pytest.raises(InvariantError):
        ledger.memory.take(again)


@pytest.mark.parametrize("dumped", [b"", b"\x93\x01\x02\x03", b"PK\x03\x04"])
def test_what_is_no_memory_is_named_as_such(dumped: bytes) -> None:
    with pytest.raises(OperationalError, match="cannot decode the saved payment history"):
        PaymentHistory.restored(dumped)


def test_a_history_from_a_later_feature_version_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "VERSION", features.VERSION + 1)
    dumped = PaymentHistory().dump()
    with pytest.raises(OperationalError, match="has feature version"):
        PaymentHistory.restored(dumped)
