"""No control ends unnoticed when the key database goes back in time and the store does not."""

from unittest.mock import patch

import pytest
from sqlalchemy import delete, insert, select

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.backup import key_reconciliation
from tallystick.services.compliance.cases.customer_freezes import freeze_customer
from tallystick.services.compliance.restores.reopening import RESTORE_GRACE_MS, reopen_decisions
from tallystick.services.compliance.screening.lists import count_lost_freezes
from tallystick.services.database.tables.screening import HITS
from tallystick.services.fraud.screening.missing_messages import MissingMessages
from tallystick.services.iso.store import interbank_store
from tallystick.services.personal_data import holdings, person_keys
from tallystick.services.personal_data.tables import link_records
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.books.silent_restores import has_current_lists, start_witness

NAME = "Ravenko Stellmire"


@pytest.fixture
def gateway(tmp_path):
    with open_receiving_bank(tmp_path) as receiving_bank:
        yield receiving_bank


def back_up_keys(gateway):
    """Return a function that deletes every key that is newer than this call."""

    def delete_newer_keys(keys):
        for column in (person_keys.PEOPLE.c.id, person_keys.MARKS.c.person, names):
            keys.execute(delete(column.table).where(column.not_in(ids)))

    def restore():
        gateway.vault.keys.write(delete_newer_keys)
        gateway.vault._cache = None

    names = person_keys.NAMES.c.person
    ids = gateway.vault.keys.read(lambda keys: keys.scalars(select(person_keys.PEOPLE.c.id)).all())
    return restore


def freeze(gateway, person):
    details = {"name": NAME, "author": "operator", "reason": "Order", "now_ms": 9}
    gateway.run(gateway.database.write(freeze_customer, gateway.vault, ALDER, person, **details))


def discard(gateway):
    books = gateway.harness.books
    unreadable = gateway.run(key_reconciliation.preview_discard(books, KINDS))
    result = gateway.run(key_reconciliation.repair(books, KINDS, discarded_ids=unreadable.ids))
    assert result.records == sum(unreadable.records.values())
    return unreadable


def test_nothing_is_clear_while_keys_are_missing(gateway):
    restore_keys = back_up_keys(gateway)
    gateway.bank.import_name(NAME)
    gateway.receive("Henrike Aldous")
    gateway.receive(NAME)
    restore_keys()
    assert has_current_lists(gateway)
    gateway.run(key_reconciliation.check_keys_at_startup(gateway.harness.books))
    assert not has_current_lists(gateway)
    gateway.bank.publish("ANOTHER, Person")
    assert not has_current_lists(gateway), "the daily import"
    discard(gateway)
    gateway.bank.publish("THIRD, Person")
    assert has_current_lists(gateway)


def test_fraud_service_reports_an_unreadable_freeze_before_it_screens(gateway):
    restore_keys = back_up_keys(gateway)
    freeze(gateway, gateway.vault.get_or_create_person("iban:DE02120300000000202051"))
    restore_keys()
    start_witness(gateway)
    assert gateway.run(gateway.database.read(count_lost_freezes, ALDER)) == 1
    assert not has_current_lists(gateway)


def test_discarded_freeze_counts_as_deleted(gateway):
    restore_keys = back_up_keys(gateway)
    freeze(gateway, gateway.vault.get_or_create_person("iban:DE02120300000000202051"))
    restore_keys()
    assert discard(gateway).records["screening"] == 1


def test_freeze_is_reported_if_an_account_of_its_customer_is_discarded(gateway):
    customer = gateway.vault.get_or_create_person("customer:1/C-1")
    freeze(gateway, customer)
    restore_keys = back_up_keys(gateway)
    account = gateway.vault.get_or_create_person("iban:DE02120300000000202051")
    holding = holdings.Holding(bytes(16), account, ALDER, customer, None, None, 1)._asdict()

    def add_account(connection):
        connection.execute(insert(holdings.HOLDINGS), holding)
        link_records(connection, "payee", [(account, bytes(16))])

    gateway.run(gateway.database.write(add_account))
    restore_keys()
    discard(gateway)
    assert gateway.run(gateway.database.read(count_lost_freezes, ALDER)) == 1


def test_withheld_credit_keeps_a_hit_and_its_block(gateway):
    restore_keys = back_up_keys(gateway)
    gateway.bank.import_name(NAME)
    incoming = gateway.receive(NAME)
    restore_keys()
    assert discard(gateway).controls == {"open or confirmed hits": 1, "stopped payments": 1}
    gateway.bank.entries.clear()
    gateway.bank.import_name("ANOTHER, Person")
    gateway.store_message(incoming.message)  # the payer's gateway sends it again
    gateway.run(gateway.search.recover())
    gateway.pass_block_deadline()
    gateway.work()
    assert gateway.read_payment(f"Payment {incoming.uetr}")["state"] == "held"
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    assert not gateway.is_delivered(incoming)


def test_undelivered_credit_is_delivered_once_its_message_is_back(gateway):
    restore_keys = back_up_keys(gateway)
    incoming = gateway.announce("Henrike Aldous")
    gateway.scenario.seal("received", incoming.raw)
    gateway.harness.index_new_blocks()
    gateway.run(gateway.search.recover())
    restore_keys()
    discard(gateway)
    assert gateway.bank.find_hit(f"Payment {incoming.uetr}")
    gateway.bank.import_name("ANOTHER, Person")
    gateway.store_message(incoming.message)
    gateway.run(gateway.search.recover())
    gateway.pass_block_deadline()
    gateway.work(6)
    assert gateway.is_delivered(incoming)


def receive_without_message(gateway, payee=None):
    with patch.object(gateway, "store_message"):
        gateway.scenario.seal("received", gateway.announce("Henrike Aldous", payee).raw)
    gateway.harness.index_new_blocks()


def start_fraud_search(gateway):
    """Return a function that lets the fraud service search, and counts the hits."""

    def count_hits():
        for _ in range(2):
            gateway.ledger.now_ms += 10_000
            gateway.run(search.hold_credits())
        return len(gateway.run(gateway.database.read(lambda db: db.scalars(select(HITS)).all())))

    search = MissingMessages(gateway.bank.screening.screener, lambda: gateway.ledger.now_ms)
    gateway.run(gateway.search.start())
    return count_hits


def test_only_a_pooled_credit_waits_for_a_lost_message_and_only_until_the_deadline(gateway):
    count_hits = start_fraud_search(gateway)
    receive_without_message(gateway)
    receive_without_message(gateway, gateway.ledger.open(ALDER))
    gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms + 1))
    assert count_hits() == 1
    receive_without_message(gateway)
    assert count_hits() == 2
    gateway.ledger.now_ms += RESTORE_GRACE_MS
    assert count_hits() == 3


def test_wait_for_a_lost_message_begins_when_the_service_starts(gateway):
    gateway.run(gateway.search.start())
    receive_without_message(gateway)
    gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms + 1))
    gateway.ledger.now_ms += 6 * RESTORE_GRACE_MS
    count_hits = start_fraud_search(gateway)
    assert count_hits() == 0
    gateway.ledger.now_ms += RESTORE_GRACE_MS
    assert count_hits() == 1


def test_standby_that_takes_over_after_the_wait_checks_earlier_credits_again(gateway):
    count_hits = start_fraud_search(gateway)
    gateway.scenario.seal("received", (incoming := gateway.announce("Henrike Aldous")).raw)
    gateway.harness.index_new_blocks()
    assert count_hits() == 0  # it then stands by
    gateway.run(gateway.database.write(interbank_store.delete_rows, [incoming.message.key.raw]))
    gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms + 1))
    gateway.ledger.now_ms += RESTORE_GRACE_MS
    assert start_fraud_search(gateway)() == 0  # a new instance, which fails during its own wait
    assert count_hits() == 1


def test_credit_whose_hit_is_unreadable_is_not_held_twice(gateway):
    restore_keys, count_hits = back_up_keys(gateway), start_fraud_search(gateway)
    receive_without_message(gateway)
    assert count_hits() == 1
    restore_keys()
    assert start_fraud_search(gateway)() == 1
    for _ in range(2):
        gateway.ledger.now_ms += 10_000
        gateway.run(gateway.search.recover())
    assert discard(gateway).controls == {"open or confirmed hits": 1, "stopped payments": 1}
    assert count_hits() > 0
