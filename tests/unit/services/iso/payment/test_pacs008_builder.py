"""The pacs.008 built from a customer's order preserves the order's details."""

import pytest

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message, iter_messages
from tallystick.network.iso20022.values import Agent
from tallystick.services.iso.interbank.travel_rule import find_missing_fields
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.payment.pacs008_builder import build_pacs008
from tests.unit.network.iso20022.samples import agent_xml, sample_document
from tests.unit.network.iso20022.status_samples import NOW, validate_xml

__all__ = ["validate_xml"]

WRITER = RespondingBank("BANKDEFF", None, None, None)
PARIS, MILAN = (Agent(bic, None, None, None, None) for bic in ("BANKFRPP", "BANKITMM"))


def forward_order(text: str, *agents: Agent | None) -> Message:
    order, *_, file_message = iter_messages([text.encode()])
    assert file_message.faults == ()
    message = build_pacs008(order, WRITER, derive_message_key(order), NOW, *agents)
    assert isinstance(message, Message), message
    return message


def test_payment_type_and_intermediary_are_forwarded(validate_xml) -> None:
    level, purpose = "<SvcLvl><Cd>SEPA</Cd></SvcLvl>", "<CtgyPurp><Cd>SALA</Cd></CtgyPurp>"
    intermediary = agent_xml("IntrmyAgt1", "BANKITMM")
    text = (
        sample_document("pain.001.001.09")
        .replace("</PmtMtd>", f"</PmtMtd><PmtTpInf>{level}</PmtTpInf>")
        .replace("</PmtId>", f"</PmtId><PmtTpInf>{purpose}</PmtTpInf>")
        .replace("</Amt>", f"</Amt>{intermediary}{agent_xml('CdtrAgt', 'BANKFRPP')}")
    )
    message = forward_order(text, MILAN)
    validate_xml(message.canonical)
    assert f"<PmtTpInf>{level}{purpose}</PmtTpInf>".encode() in message.canonical
    assert intermediary.encode() in message.canonical
    assert (message.content.instructed, message.content.creditor_agent) == (MILAN, PARIS)


@pytest.mark.parametrize("bank", ["<Othr><Id>NOTPROVIDED</Id></Othr>", ""])
def test_order_without_bics_or_structured_address_is_forwarded(validate_xml, bank: str) -> None:
    text = (
        sample_document("pain.001.001.03")
        .replace("<BIC>BANKDEFF</BIC>", bank)
        .replace("<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>", "<Ctry>DE</Ctry><AdrLine>Bonn</AdrLine>")
    )
    message = forward_order(text, None, PARIS)
    validate_xml(message.canonical)
    payment = message.content
    assert (payment.debtor_agent, payment.creditor_agent) == (WRITER.agent, PARIS)
    assert payment.instructed == PARIS
    assert find_missing_fields(payment) == ()


def test_elements_of_2009_message_version_are_converted(validate_xml) -> None:
    initiator = (
        "<PstlAdr><AdrTp>BIZZ</AdrTp><TwnNm>Köln</TwnNm><Ctry>DE</Ctry></PstlAdr>"
        "<Id><OrgId><BICOrBEI>MUELDEFF</BICOrBEI></OrgId></Id><CtctDtls><Othr>ask Eva</Othr></CtctDtls>"
    )
    address = "<Nm>Eva</Nm><Adr><TwnNm>Ulm</TwnNm><Ctry>DE</Ctry></Adr>"
    details = (
        "<Tax><AdmstnZn>NRW</AdmstnZn></Tax>"
        "<RltdRmtInf><RmtId>7</RmtId><RmtLctnElctrncAdr>a@example.org</RmtLctnElctrncAdr></RltdRmtInf>"
        f"<RltdRmtInf><RmtLctnPstlAdr>{address}</RmtLctnPstlAdr></RltdRmtInf>"
        '<RmtInf><Strd><RfrdDocAmt><DscntApldAmt Ccy="EUR">1.00</DscntApldAmt>'
        '<TaxAmt Ccy="EUR">2.00</TaxAmt></RfrdDocAmt></Strd></RmtInf>'
    )
    text = (
        sample_document("pain.001.001.03")
        .replace("</InitgPty>", f"{initiator}</InitgPty>")
        .replace("</CdtTrfTxInf>", f"{details}</CdtTrfTxInf>")
    )
    message = forward_order(text, None, PARIS).canonical
    validate_xml(message)
    for value in ("BIZZ", "Köln", "MUELDEFF", "ask Eva", "NRW", "a@example.org", "Ulm", "2.00"):
        assert f">{value}<".encode() in message
