"""Helpers that write the XML elements of messages as strings, omitting empty elements.

All text passes through `leaf`, which escapes it and truncates it to the schema's limit, so
untrusted input cannot make a response invalid.
"""

import re
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022 import amounts
from tallystick.network.iso20022.messages import NAMESPACE
from tallystick.network.iso20022.values import Account, Agent, Party
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.errors import invariant

_DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'
_ESCAPED: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", "\r": "&#xD;"})
_NO_XML: Final = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches characters that XML 1.0 does not allow, even when escaped."""

_CODE: Final = re.compile("[A-Z][A-Z0-9]{3}")


def leaf(tag: str, text: str | None, length_max: int = 35) -> str:
    """Return an element with escaped text of at most `length_max` characters, or "" for no text."""
    if not text:
        return ""
    plain = _NO_XML.sub("\ufffd", text[:length_max]).translate(_ESCAPED)
    return f"<{tag}>{plain}</{tag}>"


def branch(tag: str, *parts: str) -> str:
    """Return an element that contains `parts`, or "" if they are all empty."""
    content = "".join(parts)
    return f"<{tag}>{content}</{tag}>" if content else ""


def document(name: str, *parts: str) -> str:
    """Return the `Document` element for the message type `name`."""
    return f'<Document xmlns="{NAMESPACE}{name}">{"".join(parts)}</Document>'


def file(header: str, document: str) -> bytes:
    """Return a complete XML file with one message, wrapped in an `Envelope` if it has a header."""
    content = f"<Envelope>{header}{document}</Envelope>" if header else document
    return f"{_DECLARATION}{content}\n".encode()


def moment(tag: str, at: datetime | None) -> str:
    """Return a date-time element with a numeric UTC offset, as CBPR+ requires."""
    if at is None:
        return ""
    invariant(at.tzinfo is not None, "a date-time in a message has no UTC offset", tag=tag)
    return (
        f"<{tag}>{at.isoformat(timespec='milliseconds' if at.microsecond else 'seconds')}</{tag}>"
    )


def day(tag: str, on: date | None) -> str:
    return "" if on is None else f"<{tag}>{on.isoformat()}</{tag}>"


def amount(tag: str, money: Amount | None) -> str:
    if money is None:
        return ""
    return f'<{tag} Ccy="{money.currency}">{amounts.canonical_amount(money)}</{tag}>'


def code(tag: str, text: str | None) -> str:
    """Return an element with a four-character external code in `Cd`, or other text in `Prtry`."""
    if not text:
        return ""
    return branch(tag, leaf("Cd" if _CODE.fullmatch(text) else "Prtry", text))


def agent(tag: str, bank: Agent | None) -> str:
    """Return the element that identifies a bank, or "" for None."""
    if bank is None:
        return ""
    system = bank.clearing_system
    kind = "Cd" if system and len(system) <= 5 else "Prtry"
    member = leaf("MmbId", bank.member_id)
    institution = branch(
        "FinInstnId",
        leaf("BICFI", bank.bic),
        branch("ClrSysMmbId", branch("ClrSysId", leaf(kind, system)), member) if member else "",
        leaf("LEI", bank.lei),
        leaf("Nm", bank.name, 140),
    )
    return branch(tag, institution)


def party(tag: str, customer: Party | None) -> str:
    """Return a party element with the name and any public organization ids, but no personal ids."""
    if customer is None:
        return ""
    company = branch("OrgId", leaf("AnyBIC", customer.bic), leaf("LEI", customer.lei))
    return branch(tag, leaf("Nm", customer.name, 140), branch("Id", company))


def either(tag: str, who: Agent | Party | None) -> str:
    """Return an element that contains either a party (`Pty`) or an agent (`Agt`)."""
    if isinstance(who, Party):
        return branch(tag, party("Pty", who))
    return branch(tag, agent("Agt", who))


def account(tag: str, found: Account | None) -> str:
    if found is None:
        return ""
    number = leaf("IBAN", found.iban) or branch("Othr", leaf("Id", found.number, 34))
    alias = branch("Prxy", leaf("Id", found.alias, 2048))
    return branch(tag, branch("Id", number), leaf("Ccy", found.currency), alias) if number else ""
