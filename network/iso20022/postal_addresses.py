"""The optional rule that postal addresses are structured or hybrid, checked on canonical XML."""

import re
from html import unescape
from typing import Final

from tallystick.network.iso20022.errors import Fault
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.versions import PAIN_001_2009

ADDRESS_LINES_MAX: Final = 2

_ADDRESS: Final = re.compile(r"<PstlAdr>(?!<Nm>).*?</PstlAdr>", re.DOTALL)
_ADDRESS_OR_EXEMPT: Final = re.compile(r"<(OrgnlTxRef|SplmtryData|PstlAdr|Adr)>.*?</\1>", re.DOTALL)


def find_address_fault(message: Message) -> Fault | None:
    """Return the error for a message's first unstructured address.

    Quoted payments are exempt, and so is pain.001.001.03, whose software predates the rule.
    """
    if message.name != PAIN_001_2009:
        for element in _ADDRESS_OR_EXEMPT.finditer(message.canonical.decode()):
            if element[1].endswith("Adr") and (rule := _find_error(element[0])):
                return Fault(
                    element[1], None, f"{rule} (structured_addresses is set)", message.line
                )
    return None


def drop_unstructured_addresses(canonical: bytes) -> bytes:
    """Return a document without the addresses that break the rule."""
    return _ADDRESS.sub(
        lambda match: "" if _find_error(match[0]) else match[0], canonical.decode()
    ).encode()


def _find_error(address: str) -> str | None:
    towns, countries, lines = (
        [unescape(text) for text in re.findall(f"<{tag}>([^<]*)", address)]
        for tag in ("TwnNm", "Ctry", "AdrLine")
    )
    if not (towns and countries):
        return "needs the town in TwnNm and the country in Ctry"
    if len(lines) > ADDRESS_LINES_MAX:
        return f"has {len(lines)} lines, but at most {ADDRESS_LINES_MAX} are allowed"
    town, country = re.escape(towns[0]), re.escape(countries[0])
    repetition = rf"(?i)[\d\W]*{town}[\d\W]*(?:\b{country}\W*)?|\W*{country}\W*"
    parts = re.split("[,;]", ",".join(lines))
    if any(part.strip() and re.fullmatch(repetition, part) for part in parts):
        return "repeats the town or country in AdrLine"
    return None
