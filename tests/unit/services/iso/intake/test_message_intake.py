"""A message file is accepted completely or not at all, and each payment is accepted once."""

import re

import pytest

from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.iso.messages.message_ids import derive_message_key, derive_uetr
from tallystick.services.iso.payment.amounts import resolve_ledger_amount
from tests.unit.network.iso20022.samples import HEADER, UETR, parse_single_message, sample_document
from tests.unit.services.iso.harness import (
    make_uetrs,
    payment_xml,
    running_gateway,
    unreadable_payment_xml,
)


async def test_each_payment_in_file_is_paid_and_answered_once(tmp_path, database):
    ids = make_uetrs(3)
    async with running_gateway(tmp_path, database) as gateway:
        intake_result = await gateway.take(*map(payment_xml, ids))
        await gateway.process_due()
        assert (intake_result.new, intake_result.repeated, intake_result.rejection) == (3, [], None)
        assert gateway.read_statuses() == dict.fromkeys(ids, "ACSC")
        assert len(gateway.payments.paid) == 3


async def test_file_with_unreadable_last_message_pays_nothing(tmp_path, database):
    async with running_gateway(tmp_path, database) as gateway:
        intake_result = await gateway.take(
            *map(payment_xml, make_uetrs(3)), unreadable_payment_xml(make_uetrs(4)[3])
        )
        await gateway.process_due()
        assert "IntrBkSttlmDt" in intake_result.rejection.sentence
        assert gateway.payments.paid == []
        retry_result = await gateway.take(*map(payment_xml, make_uetrs(3)))
        assert (retry_result.new, retry_result.repeated) == (3, [])


async def test_repeated_file_gets_same_responses_and_pays_nothing(tmp_path, database):
    ids = make_uetrs(3)
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.take(*map(payment_xml, ids))
        await gateway.process_due()
        first_responses = {file.name: file.read_bytes() for file in gateway.out.glob("*.xml")}
        for file in gateway.out.glob("*.xml"):
            file.unlink()
        gateway.now_ms += 86_400_000
        intake_result = await gateway.take(*map(payment_xml, ids))
        await gateway.answers.republish(intake_result.repeated)
        await gateway.process_due()
        assert (intake_result.new, len(intake_result.repeated)) == (0, 3)
        assert {
            file.name: file.read_bytes() for file in gateway.out.glob("*.xml")
        } == first_responses
        assert len(gateway.payments.paid) == 3


async def test_reused_uetr_is_rejected_and_first_response_is_kept(tmp_path, database):
    (id_,) = make_uetrs(1)
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.take(payment_xml(id_))
        await gateway.process_due()
        (first_file,) = gateway.out.glob("*.xml")
        first_content = first_file.read_bytes()
        for _ in range(2):
            intake_result = await gateway.take(payment_xml(id_, "99.00"))
            await gateway.answers.republish(intake_result.repeated)
            await gateway.process_due()
        assert first_file.read_bytes() == first_content
        (second_file,) = (file for file in gateway.out.glob("*.xml") if file != first_file)
        assert b"<TxSts>" not in second_file.read_bytes()
        assert b"<RjctgPtyRsn>AM05<" in second_file.read_bytes()
        assert len(gateway.payments.paid) == 1


async def test_duplicate_message_in_file_is_paid_once(tmp_path, database):
    (id_,) = make_uetrs(1)
    async with running_gateway(tmp_path, database) as gateway:
        intake_result = await gateway.take(payment_xml(id_), payment_xml(id_))
        await gateway.process_due()
        assert intake_result.new == 1
        assert len(gateway.payments.paid) == 1


async def test_each_customer_order_is_separate_payment(tmp_path, database):
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.take(sample_document("pain.001.001.09"))
        await gateway.process_due()
        assert len(gateway.payments.paid) == 2
        assert len(list(gateway.out.glob("*.xml"))) == 2
        retry_result = await gateway.take(sample_document("pain.001.001.09"))
        assert retry_result.new == 0


async def test_orders_with_reused_message_id_are_all_refused(tmp_path, database):
    text = sample_document("pain.001.001.09")
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.take(text)
        intake_result = await gateway.take(text.replace("Anna Blau", "Anna Rot"))
        assert "MsgId was already used" in intake_result.rejection.sentence
        await gateway.process_due()
        assert len(gateway.payments.paid) == 2


@pytest.mark.parametrize("text", ["", "no XML", "<All><x/></All>"])
async def test_unreadable_file_gets_error_response(tmp_path, database, text):
    async with running_gateway(tmp_path, database) as gateway:
        intake_result = await gateway.intake.ingest_file([text.encode()])
        response = await gateway.answers.reject_file(intake_result.rejection, "payments.xml")
        assert b"<Ref>payments.xml</Ref>" in response
        assert [file.read_bytes() for file in gateway.out.glob("*.xml")] == [response]


async def test_payment_repeated_with_new_message_id_is_not_rejected(tmp_path, database):
    (id_,) = make_uetrs(1)
    repeated = payment_xml(id_).replace("M-1", "M-2").replace("T09:00:00Z", "T09:05:00Z")
    async with running_gateway(tmp_path, database) as gateway:
        await gateway.take(payment_xml(id_))
        await gateway.process_due()
        intake_result = await gateway.take(repeated)
        await gateway.process_due()
        assert (intake_result.new, len(intake_result.repeated)) == (0, 1)
        assert [b"ACSC" in file.read_bytes() for file in gateway.out.glob("*.xml")] == [True]


async def test_status_requests_sharing_message_id_are_all_handled(tmp_path, database):
    status_request = sample_document("pacs.028.001.03")
    async with running_gateway(tmp_path, database) as gateway:
        for uetr in make_uetrs(3):
            await gateway.take(status_request.replace(UETR, uetr))
        await gateway.process_due()
        assert [
            request.content.payments[0].original.ids.uetr for request in gateway.inquiries
        ] == make_uetrs(3)


def test_order_without_uetr_is_paid_under_derived_uetr():
    """Otherwise a return or recall could not find the payment."""
    *orders, _ = iter_messages([sample_document("pain.001.001.09").encode()])
    keys = [derive_message_key(order) for order in orders]
    assert keys == [derive_payment_id("pacs.008", derive_uetr(key)) for key in keys]
    assert len(set(keys)) == 2


@pytest.mark.parametrize(
    ("exponent", "paid"), [(2, Amount("EUR", 1250_75)), (4, Amount("EUR", 1250_7500)), (0, "AM12")]
)
def test_amount_is_converted_to_ledger_decimals(exponent, paid):
    result = resolve_ledger_amount(parse_single_message(sample_document()), {"EUR": exponent})
    assert getattr(result, "reason", result) == paid


@pytest.mark.parametrize("name", ["camt.018.001.05", "camt.060.001.05", "pacs.028.001.03"])
async def test_query_with_new_business_message_id_is_not_a_duplicate(tmp_path, database, name):
    header = re.sub("(?<=<MsgDefIdr>)[^<]+", name, HEADER)
    async with running_gateway(tmp_path, database) as gateway:
        for id_, is_new in (("Q-1", True), ("Q-2", True), ("Q-2", False), ("Q-1", False)):
            query = re.sub("(?<=<BizMsgIdr>)[^<]+", id_, header) + sample_document(name)
            intake_result = await gateway.take(query.replace(">M-1<", ">NONREF<"))
            assert (intake_result.rejection, intake_result.new) == (None, is_new)
