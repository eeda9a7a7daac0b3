"""Writes the business application header of outgoing messages."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime

from tallystick.common.errors import invariant
from tallystick.network.iso20022.messages import NAMESPACE
from tallystick.network.iso20022.values import Agent, Header
from tallystick.network.iso20022.xml_writer import (
    agent_element,
    build_xml_file,
    datetime_element,
    document_element,
    parent_element,
    text_element,
)


@dataclass(frozen=True, slots=True)
class RespondingBank:
    """The bank that writes a response. At least one of BIC, member id and name must be set."""

    bic: str | None
    clearing_system: str | None
    member_id: str | None
    """The bank's member id in the clearing system."""
    name: str | None

    @property
    def agent(self) -> Agent:
        name = None if self.bic or self.member_id else self.name
        return Agent(self.bic, None, self.clearing_system, self.member_id, name)


def build_id_element(tag: str, message_id: str) -> str:
    invariant(
        0 < len(message_id) <= 35,
        "a response's message id must be 1 to 35 characters",
        number=message_id,
    )
    return text_element(tag, message_id)


def build_response_header(
    responder: RespondingBank,
    original_header: Header | None,
    definition: str,
    now: datetime,
    response_id: str,
) -> str:
    """Return a response header with sender and receiver swapped, or "" if the original had none.

    CBPR+ has a business service for each kind of payment, and a common one for responses.
    """
    if original_header is None:
        return ""
    service = re.sub(r"^(swift\.cbprplus)\.[a-z]+\.", r"\1.", original_header.service or "")
    return build_header(
        responder,
        original_header,
        original_header.receiver,
        original_header.sender,
        definition,
        service,
        now,
        response_id,
    )


def build_response_file(
    responder: RespondingBank, header: Header | None, name: str, body: str, now: datetime, id_: str
) -> bytes:
    """Return the file of a response to a message that had this header."""
    response_header = build_response_header(responder, header, name, now, id_)
    return build_xml_file(response_header, document_element(name, body))


def build_header(
    responder: RespondingBank,
    original_header: Header,
    sender: Agent | None,
    receiver: Agent | None,
    definition: str,
    service: str | None,
    now: datetime,
    message_id: str,
) -> str:
    """Return the business application header (AppHdr) for an outgoing message.

    It has the same version as the original header `original_header`. A sender or receiver without
    an identifier defaults to this bank.
    """
    own_agent = agent_element("FIId", responder.agent)
    created = datetime_element("CreDt", now)
    if original_header.version == "head.001.001.01":  # its schema requires the suffix Z
        created = datetime_element("CreDt", now.astimezone(UTC)).replace("+00:00", "Z")
    content = parent_element(
        "AppHdr",
        parent_element("Fr", agent_element("FIId", sender) or own_agent),
        parent_element("To", agent_element("FIId", receiver) or own_agent),
        build_id_element("BizMsgIdr", message_id),
        text_element("MsgDefIdr", definition),
        text_element("BizSvc", service),
        created,
    )
    return content.replace("<AppHdr>", f'<AppHdr xmlns="{NAMESPACE}{original_header.version}">', 1)
