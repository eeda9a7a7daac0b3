"""Extracts every person, organization and bank that a payment message names, for screening.

It reads the canonical document instead of the parsed content, which omits ultimate parties,
intermediaries and a return's chain. Of an address, only the country is extracted.

Only a document's markup is parsed, once for all documents that share it. Each text is replaced
by its index, so the result says where the parties' fields are and holds none of their values.
"""

import re
from functools import lru_cache
from html import unescape
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element, fromstring

from tallystick.network.country_names import find_country_code
from tallystick.services.books.compliance.screening.hits import REMITTANCE_TEXT, ScreenedParty
from tallystick.services.personal_data.identifiers import account_number_identifier, iban_identifier
from tallystick.services.personal_data.payee_entry import bic_identifier

_ROLES: Final = {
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
}
_BICS: Final = ("BICFI", "BIC", "AnyBIC", "BICOrBEI")
_FREE_TEXT: Final = ("Ustrd", "AddtlRmtInf", "InstrInf", "InstrForDbtrAgt", "AddtlInf")
_TEXT: Final = re.compile(r">([^<>]+)<")
CACHED_MARKUP_MAX: Final = 8_000
"""Length of the longest markup whose fields are cached. A typical pacs.008 has 1,500 characters."""


class _PartyFields(NamedTuple):
    """The indexes of a party's texts in its document. Index 0 is the empty text."""

    role: str
    is_bank: bool
    values: tuple[int, ...]
    """The name, BIC, LEI, birth date, IBAN and account number, and then the BIC, clearing system
    and member id of the party's bank.
    """
    countries: list[int]
    address_lines: list[int]


def extract_parties(canonical: bytes) -> tuple[ScreenedParty, ...]:
    """Return the parties that have a name or an identifier, each once, in its first role.

    The message's free text, if it has any, follows as one party with the role `REMITTANCE_TEXT`.
    """
    parts = _TEXT.split(canonical.decode())
    texts = ["", *(map(unescape, parts[1::2]) if b"&" in canonical else parts[1::2])]
    markup = "\0".join(parts[::2])
    locate = _locate_cached if len(markup) <= CACHED_MARKUP_MAX else _locate_fields
    party_fields, free_text = locate(markup)
    parties: dict[object, ScreenedParty] = {}
    for fields in party_fields:
        party = _build_party(fields, texts)
        if party.name or party.identifiers:
            parties.setdefault((party.identity, party.identifiers, party.locations), party)
    if text := " ".join([texts[index] for index in free_text]).strip():
        parties[REMITTANCE_TEXT] = ScreenedParty(text, REMITTANCE_TEXT)
    return tuple(parties.values())


def _build_party(fields: _PartyFields, texts: list[str]) -> ScreenedParty:
    values = [texts[index] for index in fields.values]
    name, bic, lei, birth_date, iban, number, bank_bic, system, member = values
    mark = ""
    if iban:
        mark = iban_identifier(iban)
    elif number and (bank_bic or (system and member)):  # like `data_subjects.bank_identifier`
        mark = account_number_identifier(bank_bic or f"{system}/{member}", number)
    if (bic or lei) and (fields.is_bank or not (name or mark)):
        mark = bic_identifier(bic or lei)
    countries = {iban[:2], bic[4:6], *[texts[index] for index in fields.countries]}
    for index in fields.address_lines:  # pain.001.001.03 allows an address without `Ctry`
        parts = texts[index], texts[index].rpartition(",")[2]
        countries.update(find_country_code(part) or "" for part in parts if len(part.strip()) > 2)
    identifiers, locations = tuple(filter(None, (iban, bic, lei))), tuple(sorted(countries - {""}))
    return ScreenedParty(name, fields.role, mark, identifiers, birth_date, locations=locations)


def _locate_fields(markup: str) -> tuple[list[_PartyFields], list[int]]:
    """Return the fields of each party and the free text, for markup with NUL in place of texts."""
    # Renaming the namespace declaration leaves the tags unqualified.
    first, *others = markup.replace(" xmlns=", " ns=", 1).split("\0")
    numbered = "".join(f">{index}<{part}" for index, part in enumerate(others, 1))
    root = fromstring(first + numbered)  # noqa: S314  # the gateway wrote it, without a DTD
    parties = [
        _locate_party(parent, element)
        for parent in root.iter()
        for element in parent
        if element.tag in _ROLES
    ]
    return parties, _list_indexes(root, *_FREE_TEXT)


_locate_cached: Final = lru_cache(maxsize=128)(_locate_fields)


def _locate_party(parent: Element, party: Element) -> _PartyFields:
    account, bank = parent.find(f"{party.tag}Acct"), parent.find(f"{party.tag}Agt")
    values = (
        _find_index(party, "Nm"),
        _find_index(party, *_BICS),
        _find_index(party, "LEI"),
        _find_index(party, "BirthDt"),
        _find_index(account, "IBAN"),
        0 if account is None else int(account.findtext("Id/Othr/Id") or 0),
        _find_index(bank, *_BICS),
        0 if bank is None else int(bank.findtext(".//ClrSysId/*") or 0),
        _find_index(bank, "MmbId"),
    )
    is_bank = party.find(".//FinInstnId") is not None
    countries, lines = _list_indexes(party, "Ctry", "CtryOfRes"), _list_indexes(party, "AdrLine")
    return _PartyFields(_ROLES[party.tag], is_bank, values, countries, lines)


def _find_index(element: Element | None, *tags: str) -> int:
    """Return the first text of the first of these tags that has one within an element."""
    matches = () if element is None else (child for tag in tags for child in element.iter(tag))
    return next((int(child.text) for child in matches if child.text), 0)


def _list_indexes(element: Element, *tags: str) -> list[int]:
    return [int(child.text or 0) for child in element.iter() if child.tag in tags]
