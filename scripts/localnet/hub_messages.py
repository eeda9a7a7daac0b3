"""Writes the ISO 20022 messages that a bank's payment hub sends, for invented customers."""

import random
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from typing import Final
from xml.sax.saxutils import escape

from tallystick.hub import Customer as Customer  # noqa: PLC0414  # re-exported
from tallystick.hub import HubMessage, build_iban, build_recall, build_status_request
from tallystick.hub.builders import render_agent, render_customer

NAMESPACE: Final = "urn:iso:std:iso:20022:tech:xsd:"
TRANSFER, RETURN = "pacs.008.001.08", "pacs.004.001.09"

_INSTANT: Final = "<PmtTpInf><LclInstrm><Cd>INST</Cd></LclInstrm></PmtTpInf>"
_COUNTRIES: Final = {
    "DE": ("Bonn", 18),
    "FR": ("Lyon", 23),
    "AT": ("Graz", 16),
    "ES": ("Vigo", 20),
    "IT": ("Milano", 22),
}
"""For each country, a town and the number of IBAN digits after the check digits."""


@dataclass(frozen=True, slots=True)
class Order:
    """A customer's payment or, with the same UETR and the parties swapped, its return."""

    uetr: str
    debtor: Customer
    creditor: Customer
    amount_minor: int
    text: str = "Invoice"
    currency: str = "EUR"
    message_type: str = TRANSFER
    deadline: datetime | None = None
    """When the payment is rejected if it is still queued or held."""
    acceptance_time: str = ""
    """The `AccptncDtTm` of an instant payment."""

    @property
    def reference(self) -> str:
        return self.uetr[:8].upper()

    @property
    def message_id(self) -> str:
        return f"{'M' if self.message_type == TRANSFER else 'R'}{self.reference}"


def generate_customer(name: str, bic: str, rng: random.Random) -> Customer:
    """Return a customer with a new IBAN in the bank's country."""
    country = bic[4:6]
    town, digits = _COUNTRIES[country]
    number = "".join(rng.choices("0123456789", k=digits))
    if country == "IT":  # its account numbers start with a letter
        number = f"X{number}"
    return Customer(name, town, country, build_iban(country, number), bic)


def format_amount(minor: int) -> str:
    return f"{minor // 100}.{minor % 100:02}"


def generate_message_id() -> str:
    return f"Q{uuid.uuid4().hex[:16].upper()}"


def format_acceptance_time(age_s: float = 0.0) -> str:
    return (datetime.now(UTC) - timedelta(seconds=age_s)).isoformat(timespec="milliseconds")


def render_transfer(order: Order, value_date: date) -> str:
    """Return a pacs.008."""
    debtor, creditor, deadline = order.debtor, order.creditor, ""
    if order.deadline is not None:
        deadline = f"<SttlmTmReq><RjctTm>{order.deadline:%H:%M:%SZ}</RjctTm></SttlmTmReq>"
    return _render_document(
        TRANSFER,
        "FIToFICstmrCdtTrf",
        f"{_render_payment_header(order)}<CdtTrfTxInf><PmtId><InstrId>I{order.reference}</InstrId>"
        f"<EndToEndId>E{order.reference}</EndToEndId><UETR>{order.uetr}</UETR></PmtId>"
        f"{_INSTANT if order.acceptance_time else ''}"
        f"{_render_amount('IntrBkSttlmAmt', order)}<IntrBkSttlmDt>{value_date}</IntrBkSttlmDt>"
        f"{deadline}{_render_acceptance(order)}<ChrgBr>SHAR</ChrgBr>{_render_agents(order)}"
        f"{render_customer('Dbtr', debtor)}{render_agent('DbtrAgt', debtor.bic)}"
        f"{render_agent('CdtrAgt', creditor.bic)}{render_customer('Cdtr', creditor)}"
        f"<RmtInf><Ustrd>{escape(order.text)}</Ustrd></RmtInf></CdtTrfTxInf>",
    )


def render_initiation(orders: Sequence[Order], day: date) -> str:
    """Return a pain.001 in which the first order's debtor makes all payments."""
    debtor = orders[0].debtor
    transactions = "".join(
        f"<CdtTrfTxInf><PmtId><EndToEndId>E{order.reference}</EndToEndId><UETR>{order.uetr}</UETR>"
        f"</PmtId><Amt>{_render_amount('InstdAmt', order)}</Amt>"
        f"{render_agent('CdtrAgt', order.creditor.bic)}{render_customer('Cdtr', order.creditor)}"
        "</CdtTrfTxInf>"
        for order in orders
    )
    return _render_document(
        "pain.001.001.09",
        "CstmrCdtTrfInitn",
        f"<GrpHdr><MsgId>{generate_message_id()}</MsgId>{_render_time()}"
        f"<NbOfTxs>{len(orders)}</NbOfTxs><InitgPty><Nm>{escape(debtor.name)}</Nm></InitgPty>"
        f"</GrpHdr><PmtInf><PmtInfId>{orders[0].message_id}</PmtInfId><PmtMtd>TRF</PmtMtd>"
        f"<ReqdExctnDt><Dt>{day}</Dt></ReqdExctnDt>{render_customer('Dbtr', debtor)}"
        f"{render_agent('DbtrAgt', debtor.bic)}{transactions}</PmtInf>",
    )


def render_return(order: Order, value_date: date, reason: str) -> str:
    """Return a pacs.004. `order` is the return, not the original payment."""
    return _render_document(
        RETURN,
        "PmtRtr",
        f"{_render_payment_header(order)}<TxInf><RtrId>{order.message_id}</RtrId>"
        f"{_render_original(order)}{_render_amount('RtrdIntrBkSttlmAmt', order)}"
        f"<IntrBkSttlmDt>{value_date}</IntrBkSttlmDt>{_render_agents(order)}"
        f"<RtrRsnInf><Rsn><Cd>{reason}</Cd></Rsn></RtrRsnInf></TxInf>",
    )


def render_recall(order: Order) -> str:
    """Return a camt.056 for a payment that was sent twice by mistake."""
    return build_recall(_build_original(order)).xml


def render_status_request(order: Order) -> str:
    """Return a pacs.028."""
    return build_status_request(_build_original(order)).xml


def render_offer_answer(order: Order, refusal: str = "") -> str:
    """Return the pacs.002 that accepts an instant payment, or refuses it with a reason code."""
    reason = refusal and f"<StsRsnInf><Rsn><Cd>{refusal}</Cd></Rsn></StsRsnInf>"
    return _render_document(
        "pacs.002.001.10",
        "FIToFIPmtStsRpt",
        f"<GrpHdr><MsgId>{generate_message_id()}</MsgId>{_render_time()}</GrpHdr><TxInfAndSts>"
        f"{_render_original(order)}<TxSts>{'RJCT' if refusal else 'ACCP'}</TxSts>{reason}"
        "</TxInfAndSts>",
    )


def render_offer_status_request(order: Order) -> str:
    """Return the pacs.028 with which the payee's hub asks about an instant payment."""
    return _render_document(
        "pacs.028.001.03",
        "FIToFIPmtStsReq",
        f"<GrpHdr><MsgId>{generate_message_id()}</MsgId>{_render_time()}</GrpHdr>"
        f"<TxInf>{_render_original(order)}{_render_acceptance(order)}<OrgnlTxRef>"
        f"{render_agent('DbtrAgt', order.debtor.bic)}"
        f"{render_agent('CdtrAgt', order.creditor.bic)}</OrgnlTxRef></TxInf>",
    )


def _build_original(order: Order) -> HubMessage:
    payment = replace(order, message_type=TRANSFER, acceptance_time="")
    return HubMessage(render_transfer(payment, date.min))


def _render_document(message_type: str, tag: str, body: str) -> str:
    return f'<Document xmlns="{NAMESPACE}{message_type}"><{tag}>{body}</{tag}></Document>\n'


def _render_time() -> str:
    return f"<CreDtTm>{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}</CreDtTm>"


def _render_acceptance(order: Order) -> str:
    return order.acceptance_time and f"<AccptncDtTm>{order.acceptance_time}</AccptncDtTm>"


def _render_payment_header(order: Order) -> str:
    return (
        f"<GrpHdr><MsgId>{order.message_id}</MsgId>{_render_time()}<NbOfTxs>1</NbOfTxs>"
        "<SttlmInf><SttlmMtd>INDA</SttlmMtd></SttlmInf></GrpHdr>"
    )


def _render_original(order: Order) -> str:
    """Return the elements that refer to the pacs.008 with the order's UETR."""
    return (
        f"<OrgnlGrpInf><OrgnlMsgId>M{order.reference}</OrgnlMsgId>"
        f"<OrgnlMsgNmId>{TRANSFER}</OrgnlMsgNmId></OrgnlGrpInf>"
        f"<OrgnlEndToEndId>E{order.reference}</OrgnlEndToEndId><OrgnlUETR>{order.uetr}</OrgnlUETR>"
    )


def _render_amount(tag: str, order: Order) -> str:
    return f'<{tag} Ccy="{order.currency}">{format_amount(order.amount_minor)}</{tag}>'


def _render_agents(order: Order) -> str:
    instructing = render_agent("InstgAgt", order.debtor.bic)
    return instructing + render_agent("InstdAgt", order.creditor.bic)
