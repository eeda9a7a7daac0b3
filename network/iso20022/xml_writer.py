"""Helpers that write the XML elements of messages as strings, omitting empty elements.

All text passes through `leaf`, which escapes it and truncates it to the schema's limit, so
untrusted input cannot make a response invalid.
"""

import re
from collections.abc import Sequence
from datetime import date, datetime
from functools import lru_cache
from typing import Final

from tallystick.common.errors import invariant
from tallystick.network.iso20022.canonical_form import escape_text
from tallystick.network.iso20022.field_formats import FORMATS
from tallystick.network.iso20022.messages import NAMESPACE
from tallystick.network.iso20022.values import Account, Agent, Party

NOT_PROVIDED: Final = "NOTPROVIDED"
"""The conventional value of a mandatory element that is not known."""
REASON_LENGTH_MAX: Final = 105
"""The length of one line of a reason's explanation."""

_DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'
_INVALID_XML_CHARS: Final = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches characters that XML 1.0 does not allow, even when escaped."""

_CODE_PATTERN: Final = re.compile("[A-Z][A-Z0-9]{3}")


def text_element(tag: str, text: str | None, length_max: int = 35) -> str:
    """Return an element with escaped text of at most `length_max` characters, or "" for no text."""
    if not text:
        return ""
    text = text[:length_max]
    if text.isalnum():
        return f"<{tag}>{text}</{tag}>"
    if not text.isprintable():
        text = _INVALID_XML_CHARS.sub("\ufffd", text)
    return f"<{tag}>{escape_text(text)}</{tag}>"


def parent_element(tag: str, *parts: str) -> str:
    """Return an element that contains `parts`, or "" if they are all empty."""
    content = "".join(parts)
    return f"<{tag}>{content}</{tag}>" if content else ""


def document_element(name: str, *parts: str) -> str:
    """Return the `Document` element for the message type `name`."""
    return f'<Document xmlns="{NAMESPACE}{name}">{"".join(parts)}</Document>'


def build_xml_file(header: str, document: str) -> bytes:
    """Return a complete XML file with one message, wrapped in an `Envelope` if it has a header."""
    content = f"<Envelope>{header}{document}</Envelope>" if header else document
    return f"{_DECLARATION}{content}\n".encode()


def datetime_element(tag: str, timestamp: datetime | None) -> str:
    """Return a date-time element with a numeric UTC offset, as CBPR+ requires."""
    if timestamp is None:
        return ""
    invariant(timestamp.tzinfo is not None, "a date-time in a message has no UTC offset", tag=tag)
    return f"<{tag}>{timestamp.isoformat(timespec='milliseconds' if timestamp.microsecond else 'seconds')}</{tag}>"


def date_element(tag: str, on: date | None) -> str:
    return "" if on is None else f"<{tag}>{on.isoformat()}</{tag}>"


def code_element(tag: str, text: str | None) -> str:
    """Return an element with a four-character external code in `Cd`, or other text in `Prtry`."""
    if not text:
        return ""
    return parent_element(
        tag, text_element("Cd" if _CODE_PATTERN.fullmatch(text) else "Prtry", text)
    )


def reason_elements(code: str | None, lines: Sequence[str] = ()) -> str:
    """Return a reason's code and explanation. ISO 20022 requires an explanation with NARR."""
    if code == "NARR" and not any(lines):
        lines = [NOT_PROVIDED]
    explanation = (text_element("AddtlInf", line, REASON_LENGTH_MAX) for line in lines)
    return code_element("Rsn", code) + "".join(explanation)


@lru_cache(maxsize=256)
def agent_element(tag: str, bank: Agent | None) -> str:
    """Return the element that identifies a bank, or "" for None."""
    if bank is None:
        return ""
    system = bank.clearing_system
    system_tag = "Cd" if system and len(system) <= 5 else "Prtry"
    member_id = text_element("MmbId", bank.member_id)
    membership = ""
    if member_id:
        system_id = parent_element("ClrSysId", text_element(system_tag, system))
        membership = parent_element("ClrSysMmbId", system_id, member_id)
    institution = parent_element(
        "FinInstnId",
        _identifier_element("BICFI", bank.bic, "bic"),
        membership,
        _identifier_element("LEI", bank.lei, "lei"),
        text_element("Nm", bank.name, 140),
    )
    return parent_element(tag, institution)


def _identifier_element(tag: str, code: str | None, format_name: str) -> str:
    """Return a code's element, or "" if it is malformed, as it can be in a rejected payment."""
    is_valid = code and FORMATS[format_name].find_schema_error(code) is None
    return text_element(tag, code) if is_valid else ""


def party_element(tag: str, customer: Party | None) -> str:
    """Return a party element with the name and any public organization ids, but no personal ids."""
    if customer is None:
        return ""
    organization = parent_element(
        "OrgId", text_element("AnyBIC", customer.bic), text_element("LEI", customer.lei)
    )
    return parent_element(
        tag, text_element("Nm", customer.name, 140), parent_element("Id", organization)
    )


def party_or_agent_element(tag: str, entity: Agent | Party | None) -> str:
    """Return an element that contains either a party (`Pty`) or an agent (`Agt`)."""
    if isinstance(entity, Party):
        return parent_element(tag, party_element("Pty", entity))
    return parent_element(tag, agent_element("Agt", entity))


def account_element(tag: str, value: Account | None) -> str:
    if value is None:
        return ""
    number = text_element("IBAN", value.iban) or parent_element(
        "Othr", text_element("Id", value.number, 34)
    )
    alias = parent_element("Prxy", text_element("Id", value.alias, 2048))
    if not number:
        return ""
    return parent_element(
        tag, parent_element("Id", number), text_element("Ccy", value.currency), alias
    )
