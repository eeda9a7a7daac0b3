"""Officers see, and can release, the blocked payments that the gateway never submitted."""

from unittest.mock import patch
from uuid import UUID

import pytest
from sqlalchemy import delete, insert, select

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.compliance.screening.requests import LOST_NAMES
from tallystick.services.compliance.stops.orders import clear_hit
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.interbank import HUB_CARDS, PASSED
from tallystick.services.fraud.screening.signature_check import NotSigned
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import open_receiving_bank
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document
from tests.unit.services.books.web.outgoing_hits import build_refund_gate

NAME, DEBTOR = "Halvard Isenkrau", "Korvath Dulsimer"
RETURN = "pacs.004.001.09"


def render_payment(uetr, name="pacs.008.001.08"):
    return sample_document(name).replace(UETR, uetr).replace("Müller &amp; Söhne", NAME)


def refuse_payment(gateway, *arguments, **options):
    """Store a payment of the customer, and have it screened as the gateway does on refusing it."""
    payment = store_refused_payment(gateway, *arguments, **options)
    gateway.work(rounds=1)
    return payment


def store_refused_payment(gateway, uetr, is_signed=False, name="pacs.008.001.08", original=()):
    message, id_ = parse_single_message(render_payment(uetr, name)), derive_payment_id(name, uetr)
    rows, now_ms = encrypt_messages(gateway.vault, [message], {}), gateway.ledger.now_ms
    gateway.run(gateway.database.write(message_store.add_messages, 1, rows, now_ms, now_ms))
    row = gateway.run(gateway.database.read(message_store.find_messages, [id_]))[id_]
    if is_signed:
        request = gateway.account.account, [(row, message)], 2**60, {id_: original}
        gateway.run(gateway.database.write(gateway.screening.add_outgoing_requests, *request))
    assert report_status(gateway, row, message) == "PDNG"
    return row, message


def report_status(gateway, row, message):
    """Return a refused payment's status, and suspend its message after BLCK."""
    gate = build_refund_gate(gateway)
    rejections = {row.number: Verdict("RJCT", "MS03", is_from_marker=True)}
    status = gateway.run(gate.screen_rejected([(row, message)], rejections))[row.number].status
    if status == "BLCK":
        answer = message_store.Answer(row.key.hex()[-32:], row.number, status, b"", 1)
        gateway.run(gateway.database.write(message_store.add_interim_responses, [answer]))
        gateway.run(gate.suspend_blocked_messages([row], gateway.ledger.now_ms))
    return status


def count_due_messages(gateway):
    query = select(MESSAGES.c.number).where(MESSAGES.c.due_ms.is_not(None))
    return len(gateway.run(gateway.database.read(lambda store: store.execute(query).all())))


@pytest.mark.parametrize(("new_name", "status"), [(NAME, "BLCK"), (DEBTOR, "RJCT")])
@pytest.mark.parametrize("is_signed", [False, True])
def test_failed_payment_is_screened_again_if_the_lists_changed_while_it_waited(
    tmp_path, is_signed, new_name, status
):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.bank.import_name("Zandor Quellish")
        gateway.harness.index_new_blocks()
        payment = refuse_payment(gateway, UETR, is_signed)
        gateway.bank.import_name(new_name)
        assert report_status(gateway, *payment) == "PDNG"
        gateway.work(rounds=1)
        if status == "BLCK":
            gateway.bank.decide(NAME, "confirm_hit")
        assert report_status(gateway, *payment) == status


@pytest.mark.parametrize("is_signed", [False, True])
def test_failed_payment_is_screened_again_if_a_clearance_was_reversed(tmp_path, is_signed):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.bank.import_name(NAME)
        gateway.harness.index_new_blocks()
        refuse_payment(gateway, str(UUID(int=1, version=4)))
        assert gateway.bank.decide(NAME, "clear_hit").status == 303
        payment = refuse_payment(gateway, UETR, is_signed)
        assert gateway.bank.decide(NAME, "confirm_hit").status == 303
        assert report_status(gateway, *payment) == "PDNG"
        gateway.work(rounds=1)
        assert report_status(gateway, *payment) == "BLCK"


def plant_unsigned_clearance(gateway):
    """Clear the customer's hit in the database, and return the fraud service's signature check."""
    gateway.bank.import_name(NAME)
    refuse_payment(gateway, str(UUID(int=1, version=4)))
    hit_id = gateway.bank.find_hit(NAME)[1]["id"]
    gateway.run(gateway.database.write(clear_hit, ALDER, hit_id, gateway.ledger.now_ms))
    return gateway.bank.screening.screener.signatures


def test_unsigned_clearance_allows_no_refund(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        signatures = plant_unsigned_clearance(gateway)
        payment = store_refused_payment(gateway, UETR)
        with pytest.raises(NotSigned):
            gateway.screen()
        assert report_status(gateway, *payment) == "PDNG"
        gateway.run(signatures.undo_unsigned_decisions(gateway.database))
        gateway.work(rounds=1)
        assert report_status(gateway, *payment) == "PDNG"
        assert gateway.bank.find_hit(NAME)[1]["state"] == "open"


def test_failed_payment_is_screened_again_if_a_clearance_loses_its_signatures(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        signatures = plant_unsigned_clearance(gateway)
        with patch.object(signatures, "_is_signed", return_value=True):
            payment = refuse_payment(gateway, UETR)
        signatures._sweeps.clear()  # an hour passes
        gateway.run(signatures.undo_unsigned_decisions(gateway.database))
        for _ in range(2):
            assert report_status(gateway, *payment) == "PDNG"
            gateway.work(rounds=1)


def receive_from(gateway, debtor):
    """Return the UETR of a payment that has reached the hub."""
    descriptor = {"bank": BIRCH, "made_ms": 0, "card": b"", "url": ""}
    gateway.run(gateway.database.write(lambda store: store.execute(insert(HUB_CARDS), descriptor)))
    incoming = gateway.receive(debtor)
    assert gateway.is_delivered(incoming)
    return incoming.uetr


@pytest.mark.parametrize("is_signed", [False, True])
def test_failed_return_is_screened_with_the_parties_of_its_original(tmp_path, is_signed):
    with open_receiving_bank(tmp_path) as gateway:
        uetr = receive_from(gateway, DEBTOR)
        payment = refuse_payment(gateway, uetr, is_signed, RETURN)
        gateway.bank.import_name(DEBTOR)
        assert report_status(gateway, *payment) == "PDNG"
        gateway.work(rounds=1)
        assert report_status(gateway, *payment) == "PDNG"
        gateway.bank.decide(DEBTOR, "confirm_hit")
        assert report_status(gateway, *payment) == "BLCK"


@pytest.mark.parametrize("is_signed", [False, True])
def test_failed_return_of_a_lost_payment_waits_for_officers(tmp_path, is_signed):
    with open_receiving_bank(tmp_path) as gateway:
        uetr = receive_from(gateway, DEBTOR)
        gateway.run(gateway.database.write(lambda store: store.execute(delete(PASSED))))
        payment = refuse_payment(gateway, uetr, is_signed, RETURN, original=(LOST_NAMES,))
        assert report_status(gateway, *payment) == "PDNG"
        assert gateway.bank.decide(f"Payment {uetr}", "clear_hit").status == 303
        assert report_status(gateway, *payment) == "RJCT"


@pytest.mark.parametrize("is_received", [False, True])
def test_failed_return_without_a_match_is_rejected(tmp_path, is_received):
    with open_receiving_bank(tmp_path) as gateway:
        uetr = receive_from(gateway, DEBTOR)
        payment = refuse_payment(gateway, uetr if is_received else UETR, name=RETURN)
        assert report_status(gateway, *payment) == "RJCT"


def test_return_in_a_refused_file_is_screened_with_the_parties_of_its_original(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        file = f"<All>{render_payment(receive_from(gateway, DEBTOR), RETURN)}</Malformed>"
        gateway.bank.import_name(DEBTOR)
        gateway.work(rounds=1)
        assert gateway.bank.read_json("/v1/cases")["cases"] == []
        gateway.run(gateway.screening.screen_refused(gateway.account.account, [file.encode()]))
        gateway.work(rounds=1)
        assert gateway.bank.find_hit(DEBTOR)[1]["state"] == "open"


def test_frozen_customers_payments_are_in_their_case_and_rejected_after_clearing(tmp_path):
    first, later, after_closing = (str(UUID(int=number, version=4)) for number in range(3))
    with open_receiving_bank(tmp_path) as gateway:
        bank = gateway.bank
        bank.import_name(NAME)
        gateway.harness.index_new_blocks()
        payments = [refuse_payment(gateway, first)]
        bank.decide(NAME, "confirm_hit")
        payments.append(refuse_payment(gateway, later, is_signed=True))
        for _ in range(2):
            assert report_status(gateway, *payments[-1]) == "BLCK"
        gateway.work(rounds=1)
        page = bank.sign_in().open(bank.find_hit(NAME)[0])
        assert "The gateway stops this customer" in page.text
        assert "2 payments stopped at the gateway" in page.text
        assert later in page.text

        assert gateway.close_case(NAME).status == 303
        payments.append(refuse_payment(gateway, after_closing))
        (case,) = bank.read_json("/v1/cases")["cases"]
        assert after_closing in bank.sign_in().open(f"/cases/{case['number']}").text
        assert [report_status(gateway, *payment) for payment in payments] == ["BLCK"] * 3
        assert count_due_messages(gateway) == 0

        assert bank.decide(NAME, "clear_hit").status == 303
        assert count_due_messages(gateway) == 3
        assert [report_status(gateway, *payment) for payment in payments] == ["RJCT"] * 3
