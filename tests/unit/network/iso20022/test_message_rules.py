"""Every kind of message that the gateway writes obeys the cross-element rules of ISO 20022.

The tests of reports, of the hub SDK and of running gateways apply the same rules to their output.
"""

import re
from dataclasses import replace

import pytest

from tallystick.network.iso20022 import camt_writer, status_writer
from tallystick.network.iso20022.entry_details import extract_details
from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.iso20022.values import Account
from tallystick.services.iso.delivery.status_documents import StatusDocuments
from tallystick.services.iso.inquiries.status_reports import write_status_report
from tallystick.services.iso.intake.ordered_returns import build_return
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.messages.payment_status import BLOCKED, Verdict
from tallystick.services.iso.messages.status_requests import build_status_request
from tallystick.services.iso.payment.pacs008_builder import build_pacs008
from tests.unit.network.iso20022.message_rules import list_broken_rules
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document
from tests.unit.network.iso20022.status_samples import NOW, WRITER, find_texts, validate_xml
from tests.unit.services.iso.instant_samples import build_instant, build_investigation

__all__ = ["validate_xml"]

VERDICTS = Verdict("ACSC"), Verdict("PDNG"), Verdict("RJCT", "NARR"), Verdict(BLOCKED)
PAYMENT_TYPES = "pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09"
ORDER_TYPES = "pain.001.001.09", "pain.001.001.03"
GROUP = "<OrgnlGrpInf>.*</OrgnlGrpInf>"


def read_first(text):
    return next(iter_messages([text.encode()]))


def write_response(text, verdict):
    message = read_first(text)
    key = derive_message_key(message)
    return StatusDocuments(WRITER).build_response(key, message, verdict, NOW, "A-1")


def test_checker_finds_a_repeated_or_missing_original_message():
    report = sample_document("pacs.002.001.10")
    group = re.search(GROUP, report)[0].replace("OrgnlGrpInf", "OrgnlGrpInfAndSts")
    assert list_broken_rules(report) == []
    assert list_broken_rules(report.replace("</GrpHdr>", f"</GrpHdr>{group}")) == [
        "OriginalGroupInformationSinglePresenceRule"
    ]
    assert list_broken_rules(re.sub(GROUP, "", report)) == ["OriginalGroupInformationAbsenceRule"]


@pytest.mark.parametrize("verdict", VERDICTS, ids=lambda verdict: verdict.status)
def test_status_of_each_payment_type_obeys_the_rules(verdict):
    for text in *map(sample_document, PAYMENT_TYPES + ORDER_TYPES), build_instant(UETR, 1_000):
        assert list_broken_rules(write_response(text, verdict)) == []


@pytest.mark.parametrize("verdict", VERDICTS, ids=lambda verdict: verdict.status)
def test_answer_to_a_status_request_names_the_original_message_once(validate_xml, verdict):
    texts = [sample_document("pacs.028.001.03"), build_investigation(UETR, 1_000)]
    texts += [re.sub(GROUP, "", text) for text in texts]
    for request in *map(parse_single_message, texts), build_status_request(UETR, NOW):
        report = write_status_report(WRITER, request, 1, verdict, NOW, "A-1")
        (document,) = validate_xml(report).values()
        assert len(find_texts(document, "OrgnlMsgId")) == 1


@pytest.mark.parametrize("name", PAYMENT_TYPES + ORDER_TYPES)
def test_blocked_funds_are_reported_as_pending_and_never_as_blck(name):
    report = write_response(sample_document(name), Verdict(BLOCKED))
    assert status_writer.parse_status(report)[:2] == ("PDNG", "BLOCKED")
    assert b"pacs.002.001.10" in report  # a hub would forward a pain.002 to the customer


@pytest.mark.parametrize("status", ["ACWP", "BLCK", "PDNG"])
def test_other_readers_cannot_tell_interim_statuses_apart(status):
    payment, documents = parse_single_message(sample_document()), StatusDocuments(WRITER)
    reports = (
        status_writer.build_payment_status_report(WRITER, payment, 1, status, None, None, NOW, "A"),
        write_response(sample_document(), Verdict(BLOCKED)),
    )
    (concealed,) = {documents.conceal_block(report, UETR, NOW) for report in reports}
    assert status_writer.parse_status(concealed) == ("PDNG", None, None)


@pytest.mark.parametrize("status", ["CNCL", "PDCR", "RJCR"])
def test_recall_resolution_obeys_the_rules(validate_xml, status):
    recall, reason = read_first(sample_document("camt.056.001.08")), {"RJCR": "NARR"}.get(status)
    report = status_writer.build_recall_resolution(WRITER, recall, 1, status, reason, "", NOW, "A")
    assert list(validate_xml(report)) == ["camt.029.001.09"]


@pytest.mark.parametrize("name", ORDER_TYPES)
@pytest.mark.parametrize(("bearer", "charges"), [("CRED", ["0.00"]), ("DEBT", []), ("SHAR", [])])
def test_forwarded_order_states_its_charges_if_the_creditor_bears_them(
    validate_xml, name, bearer, charges
):
    text = re.sub("<ChrgBr>.*?</ChrgBr>", "", sample_document(name))
    order = read_first(text.replace("</Amt>", f"</Amt><ChrgBr>{bearer}</ChrgBr>"))
    payment = build_pacs008(order, WRITER, derive_message_key(order), NOW)
    (document,) = validate_xml(payment.canonical).values()
    assert (find_texts(document, "ChrgBr"), find_texts(document, "Amt")) == ([bearer], charges)


@pytest.mark.parametrize("name", PAYMENT_TYPES[:2])
def test_return_that_officers_order_obeys_the_rules(validate_xml, name):
    document = build_return(read_first(sample_document(name)), WRITER, "R-1", NOW, NOW.date())
    assert list(validate_xml(document)) == ["pacs.004.001.09"]


def test_entry_explains_a_narrative_return_reason(validate_xml):
    details = extract_details(read_first(sample_document("pacs.004.001.09")))
    reason = replace(details.return_reason, code="NARR", texts=())
    entry = camt_writer.Entry("1-0", 1_00, NOW, replace(details, return_reason=reason))
    account, money = Account(None, "1", None, None), camt_writer.Money("EUR", 2)
    report = camt_writer.Report(camt_writer.NOTIFICATION, "N", "N", NOW, account, money, [entry])
    (document,) = validate_xml(camt_writer.build_report_file(WRITER.agent, report)).values()
    assert find_texts(document, "AddtlInf") == ["NOTPROVIDED"]
