"""Derives from the message definitions how each field of a payment is screened.

A text that is not exempt, not free text and not a party's own name or identifier is searched for
whole listed names and for listed identifiers. A new field is therefore screened by default.
"""

from collections.abc import Iterator
from typing import Final

from tallystick.network.iso20022.field_formats import FORMATS
from tallystick.network.iso20022.message_definitions import DOCUMENTS
from tallystick.network.iso20022.structure_notation import FREE, Group, Part
from tallystick.services.iso.messages.message_ids import PAYMENT_CONTENT_TYPES

FREE_TEXT: Final = ("Ustrd", "AddtlRmtInf", "InstrInf", "InstrForDbtrAgt", "AddtlInf")
"""These form one text, because a name can continue in the next field."""
LABELS: Final = ("Nm", "Desc", "Inf", "MemoFld", "Sgntr")
"""Each is searched like free text. Compared as a party's name, that of an account, a branch or a
contact would match too many ordinary words.
"""
EXEMPT_FORMATS: Final = {
    "amount amount_told rate decimal whole count digits2 currency": "a quantity names no party",
    "date time moment yes uetr": "the format cannot hold a name",
    "phone binary": "the lists have no such identifiers",
}
EXEMPT_FIELDS: Final = {
    "CtryOfBirth": "an embargo applies to where a party is, not to its origin",
    **dict.fromkeys(
        ("TwnNm", "TwnLctnNm", "DstrctNm", "CtrySubDvsn", "CityOfBirth", "PrvcOfBirth"),
        "a place is no party, and companies are named after places",
    ),
}
_ROLE_NAMES: Final = {
    "Dbtr": "debtor",
    "Cdtr": "creditor",
    "UltmtDbtr": "ultimate debtor",
    "UltmtCdtr": "ultimate creditor",
    "InitgPty": "initiating party",
    "Invcr": "invoicer",
    "Invcee": "invoicee",
    "DbtrAgt": "debtor agent",
    "CdtrAgt": "creditor agent",
    "InstgAgt": "instructing agent",
    "InstdAgt": "instructed agent",
    "FwdgAgt": "forwarding agent",
    **{f"IntrmyAgt{number}": "intermediary agent" for number in (1, 2, 3)},
    **{f"PrvsInstgAgt{number}": "previous instructing agent" for number in (1, 2, 3)},
    **{f"{side}RmbrsmntAgt": "reimbursement agent" for side in ("Instg", "Instd", "Thrd")},
    "Agt": "charges agent",
    "Grnshee": "garnishee",
}


def _iter_parts(group: Group, seen: set[int]) -> Iterator[Part]:
    seen.add(id(group))
    for part in group.parts.values():
        yield part
        if isinstance(part.content, Group) and id(part.content) not in seen:
            yield from _iter_parts(part.content, seen)


PAYMENTS: Final = [DOCUMENTS[name] for name in DOCUMENTS if name in PAYMENT_CONTENT_TYPES]
_PARTS: Final = [part for document in PAYMENTS for part in _iter_parts(document, set())]
_GROUPS: Final = {
    (part.tag, part.content.name) for part in _PARTS if isinstance(part.content, Group)
}
_FIELDS: Final = [part for part in _PARTS if not isinstance(part.content, Group)]
_EXEMPT: Final = {FORMATS[name] for names in EXEMPT_FORMATS for name in names.split()}

ROLES: Final = {
    tag: _ROLE_NAMES.get(tag, f"party in {tag}")
    for tag, group in _GROUPS
    if group in ("Party", "Agent", "PartyOrAgent")
}
"""The role of each element that is a party or a bank."""
ACCOUNTS: Final = {tag for tag, group in _GROUPS if group == "Account"}
EXTENSIONS: Final = {tag for tag, group in _GROUPS if group == FREE.name}
EXEMPT_TAGS: Final = {part.tag for part in _FIELDS} - {
    part.tag for part in _FIELDS if part.content not in _EXEMPT and part.tag not in EXEMPT_FIELDS
}
