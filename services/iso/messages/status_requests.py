"""Builds the pacs.028 that replaces a request when the gateway knows only a payment's UETR."""

from datetime import datetime
from typing import Final

from tallystick.network.iso20022.messages import Message, read

STATUS_REQUEST: Final = "pacs.028"
_TEMPLATE: Final = (
    '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.028.001.03"><FIToFIPmtStsReq><GrpHdr>'
    "<MsgId>NOTPROVIDED</MsgId><CreDtTm>{now:%Y-%m-%dT%H:%M:%S}Z</CreDtTm></GrpHdr>"
    "<TxInf><OrgnlUETR>{uetr}</OrgnlUETR></TxInf></FIToFIPmtStsReq></Document>"
)


def is_status_request(message: Message) -> bool:
    """Return whether a message is a pacs.028 of any version."""
    return message.name.startswith(STATUS_REQUEST)


def build_status_request(uetr: str, now: datetime) -> Message:
    """Return a status request for a valid UETR. `now` is in UTC."""
    (message,) = read([_TEMPLATE.format(now=now, uetr=uetr).encode()])
    return message
