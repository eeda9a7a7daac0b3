"""Tests that every status sent to a payment hub is schema-valid, identifies its sender and escapes
untrusted text.
"""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from lxml import etree

from tallystick.network.iso20022 import status_writer, values
from tallystick.network.iso20022.messages import NAMESPACE, Message, read
from tallystick.network.iso20022.status_writer import Writer
from tests.unit.network.iso20022.samples import (
    BODIES,
    HEADER,
    ORDER,
    UETR,
    WITHOUT_SCHEMA,
    document,
    one,
    with_header,
)

NOW = datetime(2026, 12, 24, 10, 30, tzinfo=UTC)
BY = Writer("BANKFRPP", None, None, "Banque & Fils")
BY_NUMBER = Writer(None, "USABA", "021000021", None)
HOSTILE = "<b>]]>&amp; \x00\x0b\ud800 Ünïcödé 💶 " + "x" * 500

PAYING = ["pacs.008.001.08", "pacs.009.001.08", "pacs.004.001.09", "pain.001.001.09"]


@pytest.fixture(scope="module")
def judged(shared_vectors: Path):
    """Return a function that validates a file against the published schemas and returns its
    parts.
    """
    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    known: dict[str, etree.XMLSchema] = {}

    def judge(content: bytes) -> dict[str, etree._Element]:
        root = etree.fromstring(content)
        parts = {}
        for part in [root] if root.tag.endswith("}Document") else list(root):
            name = etree.QName(part).namespace.removeprefix(NAMESPACE)
            if name not in known:
                known[name] = etree.XMLSchema(etree.parse(folder / f"{name}.xsd"))
            alone = etree.fromstring(etree.tostring(part))
            assert known[name].validate(alone), known[name].error_log
            parts[name] = alone
        return parts

    return judge


def texts(part: etree._Element, tag: str) -> list[str]:
    return [found.text for found in part.iter("{*}" + tag)]


def about(name: str, spelled: str) -> Message:
    if spelled == "bare":
        return one(document(name))
    text = with_header(name)
    return one(text.replace("head.001.001.02", spelled))


@pytest.mark.parametrize("spelled", ["bare", "head.001.001.02", "head.001.001.03"])
@pytest.mark.parametrize("by", [BY, BY_NUMBER])
@pytest.mark.parametrize("name", [*PAYING, "pacs.028.001.03"])
def test_each_payment_gets_a_status_that_our_own_reader_understands(
    judged, name: str, by: Writer, spelled: str
) -> None:
    message = about(name, spelled)
    for status, reason, text in [("ACSC", None, None), ("RJCT", "AM04", "Too little money."), ("PDNG", "R04", HOSTILE)]:  # fmt: skip
        content = status_writer.payment_status(by, message, 1, status, reason, text, NOW, "A-1")
        parts = judged(content)
        assert parts.keys() == {"pacs.002.001.10"} | ({spelled} - {"bare"})
        answer = one(content)
        assert answer.faults == ()
        assert isinstance(answer.content, values.StatusReport)
        [payment] = answer.content.payments
        assert payment.status == status
        assert payment.original.ids.end_to_end == "E-1"
        assert payment.original.ids.uetr == (None if name.startswith("pain") else UETR)
        assert [each.code for each in payment.reasons if each.code] == ([reason] if reason else [])
        if spelled != "bare":
            assert answer.header is not None
            assert message.header is not None
            assert answer.header.sender == message.header.receiver
            assert answer.header.receiver == message.header.sender


def test_a_status_names_the_message_and_the_moment_of_settlement(judged) -> None:
    content = status_writer.payment_status(
        BY, one(document()), None, "ACSC", None, None, NOW, "A-1", settled=NOW, entry="71-3"
    )
    status = judged(content)["pacs.002.001.10"]
    assert texts(status, "OrgnlMsgId") == ["M-1"]
    assert texts(status, "OrgnlMsgNmId") == ["pacs.008.001.08"]
    assert texts(status, "DtTm") == ["2026-12-24T10:30:00+00:00"]
    assert texts(status, "ClrSysRef") == ["71-3"]


def test_orders_with_the_same_ids_are_told_apart_by_their_place(judged) -> None:
    message = one(document("pain.001.001.09"))
    told = [
        texts(
            judged(
                status_writer.payment_status(BY, message, order, "ACSC", None, None, NOW, "A-1")
            )["pacs.002.001.10"],
            "AddtlInf",
        )
        for order in (1, 2)
    ]
    assert told == [
        ["Payment 1 of the message, in batch B-1"],
        ["Payment 2 of the message, in batch B-1"],
    ]
    with pytest.raises(IndexError, match="payment 3 does not exist"):
        status_writer.payment_status(BY, message, 3, "ACSC", None, None, NOW, "A-1")


@pytest.mark.parametrize("spelled", ["bare", "head.001.001.02", "head.001.001.03"])
@pytest.mark.parametrize(
    ("status", "reason", "payment"),
    [("CNCL", None, "ACCR"), ("PDCR", None, "PDCR"), ("RJCR", "NOOR", "RJCR")],
)
def test_a_recall_is_resolved_under_its_case(
    judged, spelled: str, status: str, reason: str | None, payment: str
) -> None:
    text = document("camt.056.001.08") if spelled == "bare" else with_header("camt.056.001.08")
    bank = "<Cretr><Agt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></Agt></Cretr>"
    text = text.replace("<TxInf>", f"<TxInf><Case><Id>C-7</Id>{bank}</Case>")
    message = one(text.replace("head.001.001.02", spelled))
    content = status_writer.recall_resolution(BY, message, 1, status, reason, HOSTILE, NOW, "A-1")
    resolution = judged(content)["camt.029.001.09"]
    assert texts(resolution, "Conf") == [status]
    assert texts(resolution, "TxCxlSts") == [payment]
    assert texts(resolution, "OrgnlUETR") == [UETR]
    assert texts(resolution, "Cd") == ([reason] if reason else [])
    assert texts(resolution.find(".//{*}RslvdCase"), "Id") == ["C-7"]
    assert texts(resolution.find(".//{*}Assgne"), "BICFI") == ["BANKDEFF"]


def test_a_case_may_be_named_once_for_all_payments() -> None:
    bank = "<Cretr><Agt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></Agt></Cretr>"
    case = f"<Case><Id>C-8</Id>{bank}</Case><Undrlyg>"
    recall = one(document("camt.056.001.08").replace("<Undrlyg>", case)).content
    assert isinstance(recall, values.Recall)
    assert [each.case.case_id for each in recall.payments if each.case] == ["C-8"]


def test_what_cannot_be_read_is_answered_with_the_place_and_the_sentence(judged) -> None:
    bare = status_writer.rejection_file(BY, "payments.xml", "NARR", HOSTILE, None, NOW, "A-1")
    rejection = judged(bare)["admi.002.001.01"]
    assert texts(rejection, "Ref") == ["payments.xml"]
    assert len(texts(rejection, "RsnDesc")[0]) == 350
    assert texts(rejection, "AddtlData")[0].startswith("<b>]]>&amp; \ufffd\ufffd\ufffd Ünïcödé 💶")

    wrong = one(with_header().replace("BANKDEFF</BICFI></FinInstnId></InstgAgt>", "X</BICFI></FinInstnId></InstgAgt>"))  # fmt: skip
    [fault] = wrong.faults
    assert wrong.reference == "M-1"
    content = status_writer.rejection_file(BY, wrong.reference, "FF01", str(fault), fault.element, NOW, "A-2", wrong.header)  # fmt: skip
    parts = judged(content)
    assert texts(parts["admi.002.001.01"], "ErrLctn") == [fault.element]
    assert texts(parts["head.001.001.02"], "BICFI") == ["BANKFRPP", "BANKDEFF"]


@pytest.mark.parametrize("name", BODIES)
def test_the_payees_hub_gets_the_payers_document_as_it_is(judged, name: str) -> None:
    for message in (one(document(name)), one(with_header(name))):
        content = status_writer.forwarded_file(BY, message.canonical, message.header, NOW, "P-1")
        if name not in (*WITHOUT_SCHEMA, "camt.018.001.05"):
            judged(content)
        [again] = read([content])
        assert again.faults == ()
        assert again.content_hash == message.content_hash
        if message.header is not None:
            assert again.header == replace(
                message.header, message_id="P-1", created="2026-12-24T10:30:00Z"
            )


def test_answers_to_special_kinds_of_payments_use_the_general_service() -> None:
    header = HEADER.replace("NAME", "pacs.008.001.08").replace(
        "</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.stp.03</BizSvc>"
    )
    message = one(f"<Envelope>{header}{document()}</Envelope>")
    answer = one(status_writer.payment_status(BY, message, None, "ACSC", None, None, NOW, "A-1"))
    assert answer.header is not None
    assert answer.header.service == "swift.cbprplus.03"


def test_an_order_that_was_cut_out_keeps_its_number(judged) -> None:
    text = document("pain.001.001.09").replace(ORDER, "", 1)
    alone = one(text.replace(">2</Nb", ">1</Nb").replace("<CtrlSum>41</CtrlSum>", ""))
    content = status_writer.payment_status(BY, alone, 7, "ACSC", None, None, NOW, "A-1")
    [told] = texts(judged(content)["pacs.002.001.10"], "AddtlInf")
    assert told == "Payment 7 of the message, in batch B-1"


def test_an_answer_needs_an_id_that_fits() -> None:
    for number in ("", "x" * 36):
        with pytest.raises(Exception, match="message id must be 1 to 35 characters"):
            status_writer.payment_status(BY, one(document()), None, "ACSC", None, None, NOW, number)
