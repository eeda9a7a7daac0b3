"""Compares the payments that feature extraction reads from the books database with the test
ledger.
"""

from functools import cache

import pytest

from tallystick.network.proofs.governance_records import replaced
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.payment_source import BEFORE_ALL, payments_after
from tests.books.ledgers import CAP_MINOR, Holder, Town
from tests.books.waiting import WaitingTown, waiting_town
from tests.unit.services.books.queries.conftest import Ask

LOWER = 500_00


@cache
def lived() -> WaitingTown:
    """Return a ledger with held payments, followed by unauthorized attempts, a lower limit, and a
    tier change for Alice.
    """
    found = waiting_town()
    town, alice, bob = found.town, found.alice, found.bob
    town.seal(
        town.pays(Holder(alice.account, alice.bank, bob.key), bob, 1_11),
        town.pays(alice, bob, 2_22, "XYZ"),
        town.pays(alice, bob, 10**15),
        town.pays(alice, alice, 4_44),
        town.issues(alice, 5_00),
    )
    now = next(
        each for each in town.limits() if (each.rule, each.asset, each.tier) == (1, "USD", 2)
    )
    town.seal(town.changes(limits=(NewLimit(1, "USD", 2, LOWER, 0, replaced(now)),)))
    town.seal(town.pays(alice, bob, 3_33))
    return found


def town() -> Town:
    return lived().town


def read(ask: Ask, payments_max: int = 100) -> list[ObservedPayment]:
    found: list[ObservedPayment] = []
    until = BEFORE_ALL
    while True:
        some = ask(payments_after, until, payments_max)
        found += some.payments
        until = some.until
        if some.is_level:
            return found


def test_the_books_tell_every_payment_once_and_how_it_went(ask: Ask) -> None:
    alice, bob = lived().alice.account, lived().bob.account
    found = read(ask)
    went = [each.went for each in found if each.payer == alice]
    assert went == [
        *[PaymentResult.WAITS] * 5,
        PaymentResult.LET_GO,
        PaymentResult.REFUSED,
        PaymentResult.SETTLED,
    ]
    assert [each.amount_minor for each in found if each.payer == bob] == [7_00, 1_00]
    assert [each.position for each in found] == sorted({each.position for each in found})


def test_nobody_writes_into_the_past_of_an_account_whose_keys_he_lacks(ask: Ask) -> None:
    assert 1_11 not in [each.amount_minor for each in read(ask)]


def test_a_self_transfer_is_not_an_attempt_to_pay(ask: Ask) -> None:
    assert 4_44 not in [each.amount_minor for each in read(ask)]


def test_each_payment_comes_with_the_limit_that_held_for_it(ask: Ask) -> None:
    limits = [each.limit_minor for each in read(ask) if each.payer == lived().alice.account]
    assert limits == [*[CAP_MINOR] * 7, LOWER]


@pytest.mark.parametrize("payments_max", [1, 3, 7])
def test_replayed_is_streamed_wherever_a_reading_ends(ask: Ask, payments_max: int) -> None:
    memories = []
    for size in (payments_max, 1_000):
        memory = PaymentHistory()
        for payment in read(ask, size):
            memory.take(payment)
        memories.append(memory.dump())
    assert memories[0] == memories[1]
