"""A status request finds incoming payments and offers, and reveals no withheld message."""

import re

from sqlalchemy import select, update

from tallystick.services.database.tables.interbank import PASSED
from tallystick.services.iso.inquiries import payment_search
from tallystick.services.iso.inquiries.payment_finder import FoundPayment
from tallystick.services.iso.inquiries.received_statuses import DIRECTION_NEEDED
from tallystick.services.iso.inquiries.requested_statuses import UNKNOWN
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.store.message_index import MessageIndexer
from tests.books.ledgers import BIRCH
from tests.unit.network.iso20022.samples import UETR, agent_xml, sample_document, to_sepa
from tests.unit.services.iso.delivery import offered_payments
from tests.unit.services.iso.delivery.offered_payments import Payment, request_status
from tests.unit.services.iso.instant_samples import INSTANT

banks, store = offered_payments.banks, offered_payments.store
REQUEST = sample_document("pacs.028.001.03")
OWN_REQUEST = REQUEST.replace(agent_xml("InstgAgt", "BANKDEFF"), agent_xml("InstgAgt", "BANKFRPP"))
UETR_ELEMENT = f"<OrgnlUETR>{UETR}</OrgnlUETR>"


async def receive_payment(banks, transaction_id, creditor_bic="BANKFRPP"):
    def edit(text):
        text = re.sub("<CdtrAgt>.*</CdtrAgt>", agent_xml("CdtrAgt", creditor_bic), text)
        return text.replace(INSTANT, "").replace("<UETR>", f"<TxId>{transaction_id}</TxId><UETR>")

    payment = Payment(banks, edit)
    (payment.root,) = await payment.alder.sender.hand_over(BIRCH, [payment.outbound])
    payment.pay()
    await payment.fetch()
    return payment


async def test_received_payment_is_found_by_each_id_unless_it_is_withheld(banks, monkeypatch):
    birch, payment = banks[1], await receive_payment(banks, "T-1")
    by_transaction_id = to_sepa(OWN_REQUEST, "T-1")
    by_end_to_end_id = REQUEST.replace(UETR_ELEMENT, "").replace("M-0", "M-1")
    by_message_id = re.sub("<Orgnl(InstrId|EndToEndId)>.*?</Orgnl\\1>", "", by_end_to_end_id)
    instruction_id = "<OrgnlInstrId>I-1</OrgnlInstrId>"
    by_instruction_id = re.sub("<OrgnlGrpInf>.*</OrgnlGrpInf>", instruction_id, by_message_id)
    searches = by_transaction_id, by_end_to_end_id, by_message_id, by_instruction_id
    monkeypatch.setattr(payment_search, "MATCHES_MAX", 1)
    for text in REQUEST, OWN_REQUEST, *searches:
        verdict = await request_status(birch, text.replace(UETR, payment.uetr))
        assert (verdict.status, verdict.entry) == ("ACSC", f"{len(payment.ledger.blocks)}-0")
    assert await request_status(birch, by_transaction_id.replace("E-1", "E-2")) == UNKNOWN
    birch.has_hits = True
    withheld = await receive_payment(banks, "T-2")
    for text in REQUEST.replace(UETR, withheld.uetr), to_sepa(REQUEST, "T-2"):
        assert await request_status(birch, text) == UNKNOWN
    assert await request_status(birch, by_end_to_end_id) == payment_search.AMBIGUOUS
    forget_tokens = update(PASSED).values(transaction_token=None)
    await birch.database.write(lambda connection: connection.execute(forget_tokens).rowcount)
    assert "indexing" in (await request_status(birch, by_transaction_id)).text


async def test_corrupt_message_does_not_stop_the_indexing_after_an_upgrade(banks):
    def damage_store(connection):
        connection.execute(update(PASSED).values(instruction_token=None, message_token=None))
        is_corrupt = PASSED.c.key == corrupt.key.raw
        sealed = connection.scalar(select(PASSED.c.sealed).where(is_corrupt))
        connection.execute(update(PASSED).where(is_corrupt).values(sealed=sealed[:-16] + bytes(16)))

    birch, corrupt = banks[1], await receive_payment(banks, "T-1")
    await receive_payment(banks, "T-2")
    await birch.database.write(damage_store)
    request = re.sub("<Orgnl(InstrId|EndToEndId|UETR)>.*?</Orgnl\\1>", "", REQUEST)
    await MessageIndexer(birch.database, birch.vault).index_missing()
    assert (await request_status(birch, request.replace("M-0", "M-1"))).status == "ACSC"


async def test_incoming_payment_never_answers_for_an_outgoing_one_with_its_ids(banks):
    birch, in_transit = banks[1], await receive_payment(banks, "T-1", "BANKITMM")
    await receive_payment(banks, "T-2")
    incoming, outgoing = (text.replace(UETR, in_transit.uetr) for text in (REQUEST, OWN_REQUEST))
    for text in outgoing, OWN_REQUEST.replace(UETR_ELEMENT, "<OrgnlTxId>T-2</OrgnlTxId>"):
        assert await request_status(birch, text) == DIRECTION_NEEDED
    forwarded = FoundPayment(in_transit.key.id, Verdict("RJCT", "AM04"), None)
    assert (await request_status(birch, incoming, forwarded)).status == "ACSC"
    assert (await request_status(birch, outgoing, forwarded)).status == "RJCT"


async def test_request_about_a_lost_return_does_not_get_the_status_of_its_payment(banks):
    payment = await receive_payment(banks, "T-1")
    request = re.sub("<OrgnlGrpInf>.*</OrgnlGrpInf>", "", OWN_REQUEST).replace(UETR, payment.uetr)
    assert await request_status(banks[1], request) == DIRECTION_NEEDED


async def test_offer_is_found_without_its_acceptance_time(banks):
    await (payment := Payment(banks)).offer()
    request = REQUEST.replace(UETR, payment.uetr)
    assert "not known yet" in (await request_status(banks[1], request)).text
    await payment.answer("RJCT", "AC04")
    payment.seal(1)
    await payment.fetch()
    assert (await request_status(banks[1], request)).reason == "AC04"
