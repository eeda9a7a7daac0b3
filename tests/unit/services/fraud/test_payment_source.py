"""Compares the payments that feature extraction reads from the books database with the test
ledger.
"""

from functools import cache

import pytest

from tallystick.network.proofs.governance_records import setting_digest
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.payment_source import BEFORE_ALL, fetch_payments_after
from tests.books.held_payment_scenario import HeldPaymentScenario, build_held_payment_scenario
from tests.books.ledgers import CAP_MINOR, AccountHolder, FakeLedger
from tests.books.populated_books import RunQuery
from tests.unit.services.fraud.history_states import encode_history

LOWER_LIMIT_MINOR = 500_00


@cache
def build_scenario() -> HeldPaymentScenario:
    """Return a ledger with held payments, followed by unauthorized attempts, a lower limit, and a
    tier change for Alice.
    """
    scenario = build_held_payment_scenario()
    fake_ledger, alice, bob = scenario.fake_ledger, scenario.alice, scenario.bob
    fake_ledger.seal(
        fake_ledger.make_transfer(AccountHolder(alice.account, alice.bank, bob.key), bob, 1_11),
        fake_ledger.make_transfer(alice, bob, 2_22, "XYZ"),
        fake_ledger.make_transfer(alice, bob, 10**15),
        fake_ledger.make_transfer(alice, alice, 4_44),
        fake_ledger.make_issue(alice, 5_00),
    )
    current_limit = next(
        limit
        for limit in fake_ledger.limits()
        if (limit.rule, limit.asset, limit.tier) == (1, "USD", 2)
    )
    fake_ledger.seal(
        fake_ledger.changes(
            limits=(NewLimit(1, "USD", 2, LOWER_LIMIT_MINOR, 0, setting_digest(current_limit)),)
        )
    )
    fake_ledger.seal(fake_ledger.make_transfer(alice, bob, 3_33))
    return scenario


def fake_ledger() -> FakeLedger:
    return build_scenario().fake_ledger


def read_all_payments(ask: RunQuery, payments_max: int = 100) -> list[ObservedPayment]:
    payments: list[ObservedPayment] = []
    until = BEFORE_ALL
    while True:
        batch = ask(fetch_payments_after, until, payments_max)
        payments += batch.payments
        until = batch.until
        if batch.is_caught_up:
            return payments


def test_every_payment_is_read_once_with_its_result(ask: RunQuery) -> None:
    alice, bob = build_scenario().alice.account, build_scenario().bob.account
    payments = read_all_payments(ask)
    results = [payment.result for payment in payments if payment.payer == alice]
    assert results == [
        *[PaymentResult.PENDING] * 5,
        PaymentResult.RELEASED,
        PaymentResult.REJECTED,
        PaymentResult.SETTLED,
    ]
    assert [payment.amount_minor for payment in payments if payment.payer == bob] == [7_00, 1_00]
    assert [payment.position for payment in payments] == sorted(
        {payment.position for payment in payments}
    )


def test_wrongly_signed_payment_is_excluded(ask: RunQuery) -> None:
    assert 1_11 not in [payment.amount_minor for payment in read_all_payments(ask)]


def test_self_transfer_is_excluded(ask: RunQuery) -> None:
    assert 4_44 not in [payment.amount_minor for payment in read_all_payments(ask)]


def test_payment_includes_limit_in_force_at_the_time(ask: RunQuery) -> None:
    limits = [
        payment.limit_minor
        for payment in read_all_payments(ask)
        if payment.payer == build_scenario().alice.account
    ]
    assert limits == [*[CAP_MINOR] * 7, LOWER_LIMIT_MINOR]


@pytest.mark.parametrize("payments_max", [1, 3, 7])
def test_history_is_independent_of_batch_size(ask: RunQuery, payments_max: int) -> None:
    dumps = []
    for size in (payments_max, 1_000):
        history = PaymentHistory()
        for payment in read_all_payments(ask, size):
            history.record_payment(payment)
        dumps.append(encode_history(history))
    assert dumps[0] == dumps[1]
