"""Builds the pacs.028 that replaces a request when the gateway knows only a payment's UETR."""

from datetime import datetime
from typing import Final

from tallystick.network.iso20022.messages import Message, read
from tallystick.network.iso20022.xml_writer import (
    NOT_PROVIDED,
    datetime_element,
    document_element,
    parent_element,
    text_element,
)

STATUS_REQUEST: Final = "pacs.028"
_NAME: Final = "pacs.028.001.03"


def is_status_request(message: Message) -> bool:
    """Return whether a message is a pacs.028 of any version."""
    return message.name.startswith(STATUS_REQUEST)


def build_status_request(
    uetr: str, now: datetime, message_name: str | None = None, sender: str | None = None
) -> Message:
    """Return a status request, which has `faults` if an argument is invalid.

    Args:
        message_name: The type of the payment's message.
        sender: The BIC of the payment's instructing agent.
    """
    header = text_element("MsgId", NOT_PROVIDED), datetime_element("CreDtTm", now)
    group = text_element("OrgnlMsgId", NOT_PROVIDED), text_element("OrgnlMsgNmId", message_name)
    payment = parent_element(
        "TxInf",
        parent_element("OrgnlGrpInf", *group) if message_name else "",
        text_element("OrgnlUETR", uetr, 36),
        parent_element("InstgAgt", parent_element("FinInstnId", text_element("BICFI", sender))),
    )
    content = parent_element("FIToFIPmtStsReq", parent_element("GrpHdr", *header), payment)
    (message,) = read([document_element(_NAME, content).encode()])
    return message
