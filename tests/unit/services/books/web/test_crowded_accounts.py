"""Routine work visits no held payment or blocked amount, and a burst is blocked in short steps."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from tallystick.services.books.index.projection import controls
from tallystick.services.compliance.cases.unlisted_hits import hold_credit
from tallystick.services.compliance.screening.credit_legs import NO_MESSAGE, Credit
from tallystick.services.compliance.screening.hits import BlockedPayment
from tallystick.services.fraud.screening import incoming_payments, pending_sweep
from tallystick.services.fraud.screening.pending_sweep import search_pending_hits
from tallystick.services.iso.payment.free_capacity import HoldCounter, read_free_capacity
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.services.books.web.outgoing_hits import (
    fund,
    lift_block,
    pass_deadline,
    prepare_payment,
    submit_hit,
)

HOLDS = 30


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with open_receiving_bank(tmp_path_factory.mktemp("crowded")) as gateway:
        yield gateway


def query(gateway, work, *arguments):
    gateway.harness.index_new_blocks()
    return gateway.run(gateway.harness.books.run_query(work, *arguments))


def test_books_sum_the_blocked_amounts_once_and_follow_their_changes(gateway, monkeypatch):
    monkeypatch.setattr(controls, "sum_restrictions", Mock(wraps=controls.sum_restrictions))
    fund(gateway, 5_00)
    for name in "Gorm Halvesund", "Ilka Trebonast":  # the second needs the funds of the first
        raw = submit_hit(gateway, name, 5_00, "!declined", options=0)
        assert gateway.read_blocked_minor(raw) == 5_00
        lift_block(gateway, gateway.scenario.digest(raw))
    assert controls.sum_restrictions.call_count == 1


def test_burst_is_stored_in_steps_and_blocked_once_while_the_books_lag(gateway, monkeypatch):
    bank = gateway.bank
    submit = AsyncMock(wraps=bank._submit)
    monkeypatch.setattr(bank.enforcement, "_submit", submit)
    monkeypatch.setattr(incoming_payments, "CREDITS_MAX", 2)
    bank.import_name("Liv Marrowgate")
    listed = [gateway.announce("Liv Marrowgate") for _ in range(3)]
    clean = gateway.announce("Paul Roux")
    gateway.ledger.seal(*(incoming.raw for incoming in (*listed, clean)))
    gateway.harness.index_new_blocks()
    for has_more in True, False, False:
        assert gateway.run(bank.screening.background.incoming.screen_messages()) is has_more
        gateway.run(bank.enforcement.run_round())
        gateway.ledger.now_ms += 2_000
    assert [len(call.args[0]) for call in submit.await_args_list] == [2, 1]
    gateway.work(rounds=1)
    assert {gateway.read_blocked_minor(incoming.raw) for incoming in listed} == {AMOUNT_MINOR}
    assert list(filter(gateway.is_delivered, (*listed, clean))) == [clean]


def test_held_credit_with_a_clean_message_does_not_delay_a_listed_one(gateway, monkeypatch):
    monkeypatch.setattr(incoming_payments, "CREDITS_MAX", 1)
    gateway.bank.import_name("Orsolya Vantreight")
    clean = gateway.announce("Paul Roux")
    gateway.scenario.seal("received", clean.raw)
    digest, now_ms = gateway.scenario.digest(clean.raw), gateway.ledger.now_ms
    blocked = BlockedPayment(digest, gateway.account.account, clean.id, "USD", AMOUNT_MINOR, now_ms)
    position = gateway.scenario.places["received"].position
    credit = Credit(ALDER, position, gateway.birch.account, blocked)
    gateway.run(gateway.database.write(hold_credit, gateway.vault, credit, NO_MESSAGE, "Late."))
    listed = gateway.receive("Orsolya Vantreight")
    assert gateway.read_blocked_minor(listed.raw) == AMOUNT_MINOR


def test_sweep_and_recount_visit_no_earlier_hold(gateway, monkeypatch):
    def count_steps(snapshot):
        search = search_pending_hits(snapshot, ALDER, None)
        holds = counter.count_holds(snapshot)
        driver, steps = snapshot.connection.connection.driver_connection, []
        driver.set_progress_handler(lambda: steps.append(None), 1)
        search_pending_hits(snapshot, ALDER, search)
        read_free_capacity(snapshot, ALDER, payer.account, counter)
        gateway.bank.enforcement._read_unscreened_payments(snapshot, ALDER)
        driver.set_progress_handler(None, 0)
        return holds, len(steps)

    monkeypatch.setattr(pending_sweep, "PATROL_SIZE", 5)
    payer, results = gateway.bank.customer(), []
    counter = HoldCounter(payer.account)
    for count in 6, HOLDS:
        for _ in range(count):
            gateway.bank.authorize(payer, gateway.birch, 1)
        gateway.bank.enforce()
        results.append(query(gateway, count_steps))
    holds, steps = zip(*results, strict=True)
    assert holds == (6, 6 + HOLDS)
    assert steps[1] < steps[0] + HOLDS


def test_search_finds_each_kind_of_new_hit_without_its_patrol(gateway, monkeypatch):
    def find_new_hits():
        searches.append(query(gateway, search_pending_hits, ALDER, searches[-1]))
        return set(searches[-1].digests) ^ set(searches[-2].digests)

    monkeypatch.setattr(pending_sweep, "PATROL_SIZE", 1)
    bank, digest, payer = gateway.bank, gateway.scenario.digest, gateway.bank.customer()
    for _ in range(3):  # these occupy the patrol
        bank.queue(gateway.birch, 1)
    earlier = bank.authorize(payer, gateway.birch, 1)
    named = prepare_payment(gateway, "Berengar Usqualin", 99_00)
    gateway.scenario.seal("queued", named)
    searches = [query(gateway, search_pending_hits, ALDER, None)]
    bank.publish("Berengar Usqualin")
    assert find_new_hits() == {digest(named)}
    bank.name(payer, "Berengar Usqualin")
    gateway.run(bank.screening.run_until_idle())
    assert find_new_hits() == {digest(earlier)}
    later = bank.authorize(payer, gateway.birch, 1)
    assert find_new_hits() == {digest(later)}


def test_holds_are_counted_at_the_snapshots_height(gateway):
    counter = HoldCounter(gateway.account.account)
    fund(gateway, 1)
    submit_hit(gateway, "Fenna Quorrindale", 1)
    as_of = query(gateway, lambda snapshot: snapshot.as_of)
    assert query(gateway, counter.count_holds) == 1
    pass_deadline(gateway)
    assert query(gateway, counter.count_holds) == 0
    assert query(gateway, lambda snapshot: counter.count_holds(replace(snapshot, as_of=as_of))) == 1
