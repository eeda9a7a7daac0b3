"""Tests that every status sent to a payment hub is schema-valid, identifies its sender and escapes
untrusted text.
"""

from dataclasses import replace

import pytest

from tallystick.network.iso20022 import status_writer, values
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message, read
from tests.unit.network.iso20022.samples import (
    BODIES,
    HEADER,
    ORDER,
    UETR,
    WITHOUT_SCHEMA,
    parse_single_message,
    sample_document,
    sample_with_header,
)
from tests.unit.network.iso20022.status_samples import (
    NOW,
    ROUTING_NUMBER_WRITER,
    WRITER,
    find_texts,
    validate_xml,
)

__all__ = ["validate_xml"]  # fixtures

HOSTILE_TEXT = "<b>]]>&amp; \x00\x0b\ud800 Ünïcödé 💶 " + "x" * 500

PAYMENT_MESSAGES = ["pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09", "pain.001.001.09"]


def make_message(name: str, header_version: str) -> Message:
    if header_version == "bare":
        return parse_single_message(sample_document(name))
    text = sample_with_header(name)
    return parse_single_message(text.replace("head.001.001.02", header_version))


@pytest.mark.parametrize("spelled", ["bare", "head.001.001.02", "head.001.001.03"])
@pytest.mark.parametrize("by", [WRITER, ROUTING_NUMBER_WRITER])
@pytest.mark.parametrize("name", [*PAYMENT_MESSAGES, "pacs.028.001.03"])
def test_payment_status_is_schema_valid_and_round_trips(
    validate_xml, name: str, by: RespondingBank, spelled: str
) -> None:
    message = make_message(name, spelled)
    for status, reason, text in [
        ("ACSC", None, None),
        ("RJCT", "AM04", "Too little money."),
        ("PDNG", "R04", HOSTILE_TEXT),
    ]:
        content = status_writer.build_payment_status_report(
            by, message, 1, status, reason, text, NOW, "A-1"
        )
        parts = validate_xml(content)
        assert parts.keys() == {"pacs.002.001.10"} | ({spelled} - {"bare"})
        report = parse_single_message(content)
        assert report.faults == ()
        assert isinstance(report.content, values.StatusReport)
        [payment] = report.content.payments
        assert payment.status == status
        assert payment.original.ids.end_to_end == "E-1"
        assert payment.original.ids.uetr == (None if name.startswith("pain") else UETR)
        assert [status_reason.code for status_reason in payment.reasons if status_reason.code] == (
            [reason] if reason else []
        )
        if spelled != "bare":
            assert report.header is not None
            assert message.header is not None
            assert report.header.sender == message.header.receiver
            assert report.header.receiver == message.header.sender


def test_status_includes_original_message_and_settlement_time(validate_xml) -> None:
    content = status_writer.build_payment_status_report(
        WRITER,
        parse_single_message(sample_document()),
        None,
        "ACSC",
        None,
        None,
        NOW,
        "A-1",
        settled=NOW,
        entry="71-3",
    )
    status = validate_xml(content)["pacs.002.001.10"]
    assert find_texts(status, "OrgnlMsgId") == ["M-1"]
    assert find_texts(status, "OrgnlMsgNmId") == ["pacs.008.001.08"]
    assert find_texts(status, "DtTm") == ["2026-12-24T10:30:00+00:00"]
    assert find_texts(status, "ClrSysRef") == ["71-3"]


def test_orders_with_same_ids_are_distinguished_by_position(validate_xml) -> None:
    message = parse_single_message(sample_document("pain.001.001.09"))
    additional_info = [
        find_texts(
            validate_xml(
                status_writer.build_payment_status_report(
                    WRITER, message, order, "ACSC", None, None, NOW, "A-1"
                )
            )["pacs.002.001.10"],
            "AddtlInf",
        )
        for order in (1, 2)
    ]
    assert additional_info == [
        ["Payment 1 of the message, in batch B-1"],
        ["Payment 2 of the message, in batch B-1"],
    ]
    with pytest.raises(IndexError, match="payment 3 does not exist"):
        status_writer.build_payment_status_report(
            WRITER, message, 3, "ACSC", None, None, NOW, "A-1"
        )


@pytest.mark.parametrize("spelled", ["bare", "head.001.001.02", "head.001.001.03"])
@pytest.mark.parametrize(
    ("status", "reason", "payment"),
    [("CNCL", None, "ACCR"), ("PDCR", None, "PDCR"), ("RJCR", "NOOR", "RJCR")],
)
def test_recall_resolution_refers_to_its_case(
    validate_xml, spelled: str, status: str, reason: str | None, payment: str
) -> None:
    text = (
        sample_document("camt.056.001.08")
        if spelled == "bare"
        else sample_with_header("camt.056.001.08")
    )
    bank = "<Cretr><Agt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></Agt></Cretr>"
    text = text.replace("<TxInf>", f"<TxInf><Case><Id>C-7</Id>{bank}</Case>")
    message = parse_single_message(text.replace("head.001.001.02", spelled))
    content = status_writer.build_recall_resolution(
        WRITER, message, 1, status, reason, HOSTILE_TEXT, NOW, "A-1"
    )
    resolution = validate_xml(content)["camt.029.001.09"]
    assert find_texts(resolution, "Conf") == [status]
    assert find_texts(resolution, "TxCxlSts") == [payment]
    assert find_texts(resolution, "OrgnlUETR") == [UETR]
    assert find_texts(resolution, "Cd") == ([reason] if reason else [])
    assert find_texts(resolution.find(".//{*}RslvdCase"), "Id") == ["C-7"]
    assert find_texts(resolution.find(".//{*}Assgne"), "BICFI") == ["BANKDEFF"]


def test_message_level_case_id_applies_to_all_recalled_payments() -> None:
    bank = "<Cretr><Agt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></Agt></Cretr>"
    case = f"<Case><Id>C-8</Id>{bank}</Case><Undrlyg>"
    recall = parse_single_message(
        sample_document("camt.056.001.08").replace("<Undrlyg>", case)
    ).content
    assert isinstance(recall, values.Recall)
    assert [payment.case.case_id for payment in recall.payments if payment.case] == ["C-8"]


def test_rejection_includes_error_location_and_description(validate_xml) -> None:
    bare_rejection = status_writer.build_rejection_file(
        WRITER, "payments.xml", "NARR", HOSTILE_TEXT, None, NOW, "A-1"
    )
    rejection = validate_xml(bare_rejection)["admi.002.001.01"]
    assert find_texts(rejection, "Ref") == ["payments.xml"]
    assert len(find_texts(rejection, "RsnDesc")[0]) == 350
    assert find_texts(rejection, "AddtlData")[0].startswith(
        "<b>]]>&amp; \ufffd\ufffd\ufffd Ünïcödé 💶"
    )

    invalid_message = parse_single_message(
        sample_with_header().replace(
            "BANKDEFF</BICFI></FinInstnId></InstgAgt>", "X</BICFI></FinInstnId></InstgAgt>"
        )
    )
    [fault] = invalid_message.faults
    assert invalid_message.reference == "M-1"
    content = status_writer.build_rejection_file(
        WRITER,
        invalid_message.reference,
        "FF01",
        str(fault),
        fault.element,
        NOW,
        "A-2",
        invalid_message.header,
    )
    parts = validate_xml(content)
    assert find_texts(parts["admi.002.001.01"], "ErrLctn") == [fault.element]
    assert find_texts(parts["head.001.001.02"], "BICFI") == ["BANKFRPP", "BANKDEFF"]


@pytest.mark.parametrize("name", BODIES)
def test_forwarded_file_preserves_original_document(validate_xml, name: str) -> None:
    for message in (
        parse_single_message(sample_document(name)),
        parse_single_message(sample_with_header(name)),
    ):
        content = status_writer.build_forwarded_file(
            WRITER, message.canonical, message.header, NOW, "P-1"
        )
        if name not in (*WITHOUT_SCHEMA, "camt.018.001.05"):
            validate_xml(content)
        [reparsed] = read([content])
        assert reparsed.faults == ()
        assert reparsed.content_hash == message.content_hash
        if message.header is not None:
            assert reparsed.header == replace(
                message.header, message_id="P-1", created="2026-12-24T10:30:00Z"
            )


def test_status_for_stp_payment_uses_general_service() -> None:
    header = HEADER.replace("NAME", "pacs.008.001.08").replace(
        "</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.stp.03</BizSvc>"
    )
    message = parse_single_message(f"<Envelope>{header}{sample_document()}</Envelope>")
    report = parse_single_message(
        status_writer.build_payment_status_report(
            WRITER, message, None, "ACSC", None, None, NOW, "A-1"
        )
    )
    assert report.header is not None
    assert report.header.service == "swift.cbprplus.03"


def test_order_extracted_from_batch_keeps_its_number(validate_xml) -> None:
    text = sample_document("pain.001.001.09").replace(ORDER, "", 1)
    single_order = parse_single_message(
        text.replace(">2</Nb", ">1</Nb").replace("<CtrlSum>41</CtrlSum>", "")
    )
    content = status_writer.build_payment_status_report(
        WRITER, single_order, 7, "ACSC", None, None, NOW, "A-1"
    )
    [additional_info] = find_texts(validate_xml(content)["pacs.002.001.10"], "AddtlInf")
    assert additional_info == "Payment 7 of the message, in batch B-1"


def test_status_message_id_must_be_1_to_35_characters() -> None:
    for message_id in ("", "x" * 36):
        with pytest.raises(Exception, match="message id must be 1 to 35 characters"):
            status_writer.build_payment_status_report(
                WRITER,
                parse_single_message(sample_document()),
                None,
                "ACSC",
                None,
                None,
                NOW,
                message_id,
            )
