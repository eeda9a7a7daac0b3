"""A listed debtor stays stopped after the bank disables instant payments, confirms or restores."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from sqlalchemy import insert, update

from tallystick.common.clock import unix_ms
from tallystick.services.compliance.cases.customer_freezes import read_freezes
from tallystick.services.compliance.restores.reopening import reopen_decisions
from tallystick.services.compliance.restores.screening_state import (
    merge_screening_state,
    read_lists_and_hits,
)
from tallystick.services.compliance.screening import hits
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES, State
from tallystick.services.database.tables.screening import HITS
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.payment_processor import PaymentProcessor
from tallystick.services.iso.store import message_store
from tests.books.hub_customers import ERIKA, MAX, make_order
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import WRITER, open_receiving_bank
from tests.books.silent_restores import back_up, has_current_lists, start_witness
from tests.unit.network.iso20022.samples import UETR, parse_single_message
from tests.unit.services.books.web.outgoing_hits import build_refund_gate
from tests.unit.services.iso.instant_samples import build_instant

NAME = "Halvard Isenkrau"


def route_without_instant_payments(gateway, payment):
    """Return the reason code of a payment to the gateway's own account: AC03 unless stopped."""
    route = SimpleNamespace(
        customer=None, original=None, obstacle=None, payee=gateway.account.account
    )
    processor = SimpleNamespace(
        _ledger=AsyncMock(instant=SimpleNamespace(is_enabled=False)),
        _screening=gateway.screening,
        _database=gateway.database,
        _writer=WRITER,
        _apply_customer_limits=AsyncMock(),
        _wallet=gateway.account,
    )
    known = {payment[0].number: (*payment, route, None)}
    _, ((_, verdict),) = gateway.run(
        PaymentProcessor._route_payments(processor, [payment], known, 0)
    )
    return verdict.reason


def reject_instant_payment(gateway):
    run, database = gateway.run, gateway.database
    text = build_instant(UETR, gateway.ledger.now_ms).replace("Müller &amp; Söhne", NAME)
    message = parse_single_message(text := text.replace("BANKDEFF", "BANKFRPP"))
    assert run(gateway.intake.ingest_file([text.encode()])).rejection is None
    (row,) = run(database.read(message_store.find_messages, [derive_message_key(message)])).values()
    payment = row, message
    assert not gateway.screening.debtors.may_have_stops
    gateway.screening.is_instant = lambda *_: True  # as if signed before the setting changed
    gate = replace(build_refund_gate(gateway), screening=gateway.screening)
    run(gate.screen_rejected([payment], {row.number: Verdict("RJCT")}))
    end = update(MESSAGES).values(state=int(State.ENDED))
    run(database.write(lambda connection: connection.execute(end).rowcount))
    gateway.screen()
    return payment


def is_frozen(gateway):
    freezes = gateway.run(gateway.harness.books.run_query(read_freezes, ALDER))
    return gateway.vault.search_persons(NAME)[0] in freezes


def clear_debtor(gateway):
    """Return a rejected instant payment whose hit is cleared, and whose case is closed."""
    gateway.bank.import_name(NAME)
    payment = reject_instant_payment(gateway)
    execute(gateway, update(MESSAGES).values(due_ms=None))
    gateway.bank.decide(NAME, "clear_hit")
    assert gateway.close_case(NAME, "false_positive").status == 303
    return payment


def execute(gateway, statement):
    gateway.run(gateway.database.write(lambda connection: connection.execute(statement).rowcount))


def reopen(gateway):
    gateway.run(gateway.database.write(reopen_decisions, gateway.vault, gateway.ledger.now_ms))


def count_dormant(gateway):
    return gateway.run(gateway.database.read(hits.count_dormant_hits, ALDER))


def test_stop_outlasts_the_setting_until_officers_decide(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.bank.import_name(NAME)
        payment = reject_instant_payment(gateway)
        assert route_without_instant_payments(gateway, payment) == "MS03"
        unmark = update(HITS).values(stops_debtor=None)  # as an earlier release records it
        gateway.run(gateway.database.write(lambda connection: connection.execute(unmark).rowcount))
        gateway.restart()
        assert route_without_instant_payments(gateway, payment) == "MS03"
        gateway.bank.decide(NAME, "clear_hit")
        assert route_without_instant_payments(gateway, payment) == "AC03"


def test_confirming_freezes_the_customer_until_the_hit_is_cleared(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.bank.import_name(NAME)
        bank, payment = gateway.bank, reject_instant_payment(gateway)
        licence = {"freeze": "no", "no_freeze_reason": "A licence."}
        bank.decide(NAME, "confirm_hit", **licence)
        assert (is_frozen(gateway), route_without_instant_payments(gateway, payment)) == (
            False,
            "MS03",
        )
        restore = back_up(gateway)
        bank.decide(NAME, "confirm_hit")
        assert "already frozen" in bank.decide(NAME, "confirm_hit", **licence).text
        start_witness(gateway)
        restore()
        start_witness(gateway)
        assert is_frozen(gateway)
        gateway.ledger.now_ms = unix_ms()  # the restore is recorded at the real time
        bank.entries.clear()  # a freeze outlasts the listing
        bank.import_name("ANOTHER, Person")
        as_creditor = (
            "<IBAN>FR1420041010050500013M02606</IBAN>",
            "<Othr><Id>370400440532013000</Id></Othr>",
        )
        credit = gateway.announce("Henrike Aldous", edit=lambda text: text.replace(*as_creditor))
        gateway.scenario.seal("received", credit.raw)
        gateway.work()
        assert not gateway.is_delivered(credit)
        bank.decide(NAME, "clear_hit")
        gateway.work(4)
        assert (is_frozen(gateway), gateway.is_delivered(credit)) == (False, True)


@pytest.mark.parametrize("is_store_lost", [False, True])
def test_restore_keeps_a_stop_or_reports_its_loss(tmp_path, is_store_lost):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.bank.import_name(NAME)
        start_witness(gateway)
        # The backup lacks only the stop, which the books service has not filed in a case.
        restore, payment = back_up(gateway), reject_instant_payment(gateway)
        start_witness(gateway)
        old_state = gateway.run(gateway.database.read(read_lists_and_hits))
        restore()
        if not is_store_lost:
            gateway.run(gateway.database.write(merge_screening_state, gateway.vault, old_state))
        start_witness(gateway)
        gateway.restart()
        gateway.bank.import_name("ANOTHER, Person")
        assert has_current_lists(gateway) is not is_store_lost
        assert is_store_lost or route_without_instant_payments(gateway, payment) == "MS03"


@pytest.mark.parametrize("evidence", ["mark", "message"])
def test_restored_clearance_is_dormant_until_its_debtor_pays(tmp_path, evidence):
    with open_receiving_bank(tmp_path) as gateway:
        row, _ = clear_debtor(gateway)
        if evidence == "mark":
            execute(gateway, update(MESSAGES).values(key=bytes(32)))
        else:
            execute(gateway, update(HITS).values(stops_debtor=None))
        gateway.restart()
        reopen(gateway)
        text = build_instant(UETR, gateway.ledger.now_ms).replace("BANKDEFF", "BANKFRPP")
        renamed = row, parse_single_message(text)
        unrelated = row, parse_single_message(text.replace("DE89370400440532013000", MAX[1]))
        assert route_without_instant_payments(gateway, unrelated) == "AC03"
        assert count_dormant(gateway) == 1
        assert route_without_instant_payments(gateway, renamed) == "MS03"
        assert count_dormant(gateway) == 0
        gateway.bank.decide(NAME, "clear_hit")
        assert route_without_instant_payments(gateway, renamed) == "AC03"


@pytest.mark.parametrize("is_announced", [False, True])
def test_restore_wakes_a_clearance_whose_reversal_is_remembered(tmp_path, is_announced):
    with open_receiving_bank(tmp_path) as gateway:
        bank, payment, restore = gateway.bank, clear_debtor(gateway), back_up(gateway)
        bank.sign_in().send(bank.find_hit(NAME)[0], action="reopen", text="News.")
        bank.decide(NAME, "confirm_hit", freeze="no", no_freeze_reason="A licence.")
        start_witness(gateway)
        restore()
        if is_announced:
            reopen(gateway)
        start_witness(gateway)
        assert count_dormant(gateway) == 0
        assert route_without_instant_payments(gateway, payment) == "MS03"


def test_stop_is_found_by_any_kind_of_identifier_and_any_id_of_its_person(tmp_path):
    unnumbered_bank = "<DbtrAgt><FinInstnId><Nm>A bank</Nm></FinInstnId></DbtrAgt>"
    orders = {
        f"iban:{ERIKA[1]}": make_order(("Anyone", ERIKA[1].lower()), 1),
        "number:BANKDEFF/4711": make_order(("Anyone", "47-11"), 1),
        "": make_order((NAME.upper(), "17"), 1, agent=unnumbered_bank),
    }

    def add_stops(connection, vault):
        for mark in orders:
            party = hits.ScreenedParty(NAME, "debtor", mark)
            hit = hits.add_hit(connection, vault, ALDER, party, (), 1)
            hits.update_hit(connection, hit.id, stops_debtor=True)
            if mark.startswith("number:"):
                other_id = vault.get_or_create_person(f"iban:{MAX[1]}", mark)
                hits.reassign_hit(connection, vault, hit, other_id)

    with open_receiving_bank(tmp_path) as gateway:
        gateway.run(gateway.database.write(add_stops, gateway.vault))
        payments = [
            (SimpleNamespace(number=number), order.message)
            for number, order in enumerate([*orders.values(), make_order((NAME, MAX[1]), 1)])
        ]
        assert gateway.run(gateway.screening.debtors.stop_payments(payments)) == {0, 1, 2}


@pytest.mark.parametrize(("status", "dormant_count"), [("ACSC", 1), ("PDNG", 0)])
def test_restore_screens_a_recent_payment_again_unless_it_settled(tmp_path, status, dormant_count):
    with open_receiving_bank(tmp_path) as gateway:
        clear_debtor(gateway)
        answer = {"id": "1", "message": 1, "sealed": b"", "made_ms": 1, "staged": 0}
        execute(gateway, insert(ANSWERS).values(status=status, **answer))
        reopen(gateway)
        gateway.bank.import_name("ANOTHER, Person")
        gateway.screen()
        assert count_dormant(gateway) == dormant_count


def test_reopened_case_shows_the_list_entry(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        payment = clear_debtor(gateway)
        reopen(gateway)
        assert route_without_instant_payments(gateway, payment) == "MS03"
        gateway.work()
        (case,) = gateway.bank.read_json("/v1/cases")["cases"]
        assert "scores 100" in str(gateway.bank.read_json(f"/v1/cases/{case['number']}"))
