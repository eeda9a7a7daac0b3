"""A valid sample of each message type that the gateway accepts."""

import uuid
from decimal import Decimal
from typing import Final
from xml.etree.ElementTree import indent, tostring

from tallystick.hub import builders
from tallystick.hub.builders import Customer, render_agent, render_customer
from tallystick.hub.message import HubMessage
from tallystick.network.iso20022.message_definitions import DOCUMENTS
from tallystick.network.iso20022.xml_writer import parent_element, text_element

SAMPLE_TYPES: Final = sorted({name[:8] for name in DOCUMENTS})
DEBTOR: Final = Customer("Jonas Achterberg", "Bonn", "DE", "DE89370400440532013000", "BANKDEFF")
CREDITOR: Final = Customer(
    "Corner Bakery", "Paris", "FR", "FR1420041010050500013M02606", "BANKFRPP"
)


def build_sample(
    message_type: str,
    debtor: Customer = DEBTOR,
    creditor: Customer = CREDITOR,
    amount: Decimal | str = "125.00",
    currency: str = "EUR",
    original: HubMessage | None = None,
    instant: bool = False,
) -> HubMessage:
    """Return a message with new ids that the debtor's bank can send.

    `original` is the payment or recall that the message refers to. By default, it is invented.
    """
    payment = builders.build_payment(
        debtor, creditor, amount, currency, text="Invoice 117", instant=instant
    )
    incoming = original or builders.build_payment(creditor, debtor, amount, currency)
    recall = incoming if incoming.type == "camt.056" else builders.build_recall(incoming)
    ids = builders.render_payment_ids(str(uuid.uuid4()))
    initiator = parent_element("InitgPty", text_element("Nm", debtor.name, 140))
    query = f"<MsgHdr><MsgId>{builders.derive_id('Q')}</MsgId></MsgHdr>"
    return {
        "pacs.008": payment,
        "pacs.002": builders.build_offer_response(incoming),
        "pacs.004": builders.build_return(incoming, "AC04"),
        "pacs.028": builders.build_status_request(original or payment),
        "camt.056": builders.build_recall(original or payment),
        "camt.029": builders.build_recall_refusal(recall),
        "camt.060": builders.build_report_request(debtor.bic, "camt.052"),
        "camt.018": builders.build_message("camt.018.001.05", "GetBizDayInf", query),
        "pacs.009": builders.build_message(
            "pacs.009.001.08",
            "FICdtTrf",
            f"{builders.render_payment_header()}<CdtTrfTxInf>{ids}",
            builders.render_amount("IntrBkSttlmAmt", amount, currency),
            builders.render_date("IntrBkSttlmDt"),
            render_agent("InstgAgt", debtor.bic) + render_agent("InstdAgt", creditor.bic),
            f"{render_agent('Dbtr', debtor.bic)}{render_agent('Cdtr', creditor.bic)}</CdtTrfTxInf>",
        ),
        "pain.001": builders.build_message(
            "pain.001.001.09",
            "CstmrCdtTrfInitn",
            builders.render_header(f"<NbOfTxs>1</NbOfTxs>{initiator}"),
            "<PmtInf><PmtInfId>B-1</PmtInfId><PmtMtd>TRF</PmtMtd>",
            f"<ReqdExctnDt>{builders.render_date('Dt')}</ReqdExctnDt>",
            render_customer("Dbtr", debtor) + render_agent("DbtrAgt", debtor.bic),
            f"<CdtTrfTxInf>{ids}<Amt>{builders.render_amount('InstdAmt', amount, currency)}</Amt>",
            render_agent("CdtrAgt", creditor.bic) + render_customer("Cdtr", creditor),
            "</CdtTrfTxInf></PmtInf>",
        ),
    }[message_type]


def format_message(message: HubMessage) -> str:
    """Return a message's document as indented XML."""
    document = HubMessage(message.xml).document
    indent(document)
    return tostring(document, "unicode")
