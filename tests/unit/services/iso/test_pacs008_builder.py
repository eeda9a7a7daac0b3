"""The pacs.008 built from a customer's order preserves the order's details."""

import pytest

from tallystick.network.iso20022.messages import Message, read_in_parts
from tallystick.network.iso20022.status_writer import Writer
from tallystick.network.iso20022.values import Agent
from tallystick.services.iso.interbank.travel_rule import missing_in
from tallystick.services.iso.message_ids import key_of
from tallystick.services.iso.pacs008_builder import pacs008_for_order
from tests.unit.network.iso20022.samples import agent, document
from tests.unit.network.iso20022.test_status_writer import NOW, judged

__all__ = ["judged"]

BY = Writer("BANKDEFF", None, None, None)
PARIS, MILAN = (Agent(bic, None, None, None, None) for bic in ("BANKFRPP", "BANKITMM"))


def forwarded(text: str, *agents: Agent | None) -> Message:
    order, *_, whole = read_in_parts([text.encode()])
    assert whole.faults == ()
    made = pacs008_for_order(order, BY, key_of(order), NOW, *agents)
    assert isinstance(made, Message), made
    return made


def test_payment_type_and_intermediary_are_forwarded(judged) -> None:
    level, purpose = "<SvcLvl><Cd>SEPA</Cd></SvcLvl>", "<CtgyPurp><Cd>SALA</Cd></CtgyPurp>"
    via = agent("IntrmyAgt1", "BANKITMM")
    text = (
        document("pain.001.001.09")
        .replace("</PmtMtd>", f"</PmtMtd><PmtTpInf>{level}</PmtTpInf>")
        .replace("</PmtId>", f"</PmtId><PmtTpInf>{purpose}</PmtTpInf>")
        .replace("</Amt>", f"</Amt>{via}{agent('CdtrAgt', 'BANKFRPP')}")
    )
    made = forwarded(text, MILAN)
    judged(made.canonical)
    assert f"<PmtTpInf>{level}{purpose}</PmtTpInf>".encode() in made.canonical
    assert via.encode() in made.canonical
    assert (made.content.instructed, made.content.creditor_agent) == (MILAN, PARIS)


@pytest.mark.parametrize("bank", ["<Othr><Id>NOTPROVIDED</Id></Othr>", ""])
def test_an_order_without_bics_or_structured_addresses_may_travel(judged, bank: str) -> None:
    text = (
        document("pain.001.001.03")
        .replace("<BIC>BANKDEFF</BIC>", bank)
        .replace("<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>", "<Ctry>DE</Ctry><AdrLine>Bonn</AdrLine>")
    )
    made = forwarded(text, None, PARIS)
    judged(made.canonical)
    payment = made.content
    assert (payment.debtor_agent, payment.creditor_agent) == (BY.agent, PARIS)
    assert payment.instructed == PARIS
    assert missing_in(payment) == ()


def test_elements_that_changed_since_2009_are_converted(judged) -> None:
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
        document("pain.001.001.03")
        .replace("</InitgPty>", f"{initiator}</InitgPty>")
        .replace("</CdtTrfTxInf>", f"{details}</CdtTrfTxInf>")
    )
    made = forwarded(text, None, PARIS).canonical
    judged(made)
    for kept in ("BIZZ", "Köln", "MUELDEFF", "ask Eva", "NRW", "a@example.org", "Ulm", "2.00"):
        assert f">{kept}<".encode() in made
