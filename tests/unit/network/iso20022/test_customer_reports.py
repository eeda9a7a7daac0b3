"""Tests for the reports that customers' software reads: pain.002, reason texts and entry
details.
"""

from datetime import UTC, datetime
from importlib import import_module

import pytest
from lxml import etree
from xsdata.formats.dataclass.parsers import XmlParser
from xsdata.formats.dataclass.serializers import XmlSerializer

from tallystick.network.iso20022 import camt_writer, status_writer
from tallystick.network.iso20022.entry_details import extract_details
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.status_writer import Status
from tallystick.network.iso20022.values import Account
from tests.unit.network.iso20022.samples import IBAN, UETR, parse_single_message, sample_document
from tests.unit.network.iso20022.status_samples import (
    NOW,
    ROUTING_NUMBER_WRITER,
    WRITER,
    find_texts,
    validate_xml,
)

__all__ = ["validate_xml"]

VERSIONS = [("pain.001.001.03", "pain.002.001.03"), ("pain.001.001.09", "pain.002.001.10")]
LONG = "The payee's bank has not taken the message yet, because its gateway & proxy are down. " * 2
CREDIT_NOTE = (
    "<Strd><RfrdDocInf><Tp><CdOrPrtry><Cd>CREN</Cd></CdOrPrtry></Tp><Nb>A&amp;B 7</Nb></RfrdDocInf>"
    '<RfrdDocAmt><CdtNoteAmt Ccy="EUR">5.00</CdtNoteAmt></RfrdDocAmt>'
    "<CdtrRefInf><Ref>RF18539007547034</Ref></CdtrRefInf></Strd>"
)


def parse_pain_002(name: str, content: bytes):
    """Parse `content` with schema-generated classes and check that they serialize the same
    elements.
    """
    module = name.replace(".", "_")
    document_class = import_module(f"pyiso20022.pain.{module}.{module}").Document
    parsed_document = XmlParser().from_bytes(content, document_class)
    serialized = XmlSerializer().render(parsed_document).encode()
    original_tags, serialized_tags = (
        [element.tag for element in etree.fromstring(xml).iter()] for xml in (content, serialized)
    )
    assert original_tags == serialized_tags
    return parsed_document.cstmr_pmt_sts_rpt


@pytest.mark.parametrize(
    "by", [WRITER, ROUTING_NUMBER_WRITER, RespondingBank("B4NKDEFF", None, None, None)]
)
@pytest.mark.parametrize(("name", "report"), VERSIONS)
def test_order_gets_matching_pain_002_version(name: str, report: str, by: RespondingBank) -> None:
    status = Status("RJCT", "AM04", LONG.strip())
    content = status_writer.build_order_status_report(
        by, parse_single_message(sample_document(name)), 2, status, NOW, "A-1", "7-0", UETR
    )
    status_report = parse_pain_002(report, content)
    assert status_report.orgnl_grp_inf_and_sts.orgnl_msg_id == "M-1"
    [batch] = status_report.orgnl_pmt_inf_and_sts
    [order] = batch.tx_inf_and_sts
    assert (batch.orgnl_pmt_inf_id, order.sts_id, order.orgnl_end_to_end_id) == ("B-1", "2", "E-1")
    assert (order.clr_sys_ref or order.orgnl_uetr).replace("-", "") == UETR.replace("-", "")
    assert status_writer.parse_status(content) == status


@pytest.mark.parametrize("text", [LONG.strip(), LONG * 2])
def test_long_reason_is_split_at_word_boundaries(validate_xml, text: str) -> None:
    content = status_writer.build_payment_status_report(
        WRITER, parse_single_message(sample_document()), None, "PDNG", None, text, NOW, "A-1"
    )
    lines = find_texts(validate_xml(content)["pacs.002.001.10"], "AddtlInf")
    words = [word for line in lines for word in line.removesuffix("...").split()]
    assert len(lines) == 2
    assert words == text.split()[: len(words)]


@pytest.mark.parametrize("name", ["pacs.008.001.08", "pain.001.001.03"])
def test_entry_keeps_structured_remittance_and_plain_booking_date(validate_xml, name) -> None:
    text = sample_document(name).replace("<RmtInf><Ustrd>Invoice 2026-117</Ustrd></RmtInf>", "")
    message = parse_single_message(
        text.replace("</CdtTrfTxInf>", f"<RmtInf>{CREDIT_NOTE}</RmtInf></CdtTrfTxInf>")
    )
    entry = camt_writer.Entry(
        "7-1", 2050, datetime(2026, 12, 24, 9, tzinfo=UTC), extract_details(message)
    )
    account, money = Account(IBAN, None, "EUR"), camt_writer.Money("EUR", 2)
    report = camt_writer.Report(
        camt_writer.NOTIFICATION, "M-1", "R-1", NOW, account, money, [entry]
    )
    content = camt_writer.build_report_file(WRITER.agent, report)
    assert find_texts(validate_xml(content)[camt_writer.NOTIFICATION], "TxDtTm") == [
        "2026-12-24T09:00:00+00:00"
    ]
    assert f"<RmtInf>{CREDIT_NOTE}</RmtInf>".encode() in content
    assert b"<BookgDt><Dt>2026-12-24</Dt></BookgDt>" in content
