"""Extracts every person, organization and bank that a payment message names, for screening.

It reads the canonical document instead of the parsed content, which omits ultimate parties,
intermediaries and a return's chain. `screened_fields` says how each field is treated.

Only a document's markup is parsed, once for all documents that share it. Each text is replaced
by its index, so the result says where the parties' fields are and holds none of their values.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from html import unescape
from itertools import combinations, groupby
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element, fromstring

from msgspec.structs import replace

from tallystick.network.country_names import find_country_code
from tallystick.services.compliance.screening.hits import REMITTANCE_TEXT, ScreenedParty
from tallystick.services.compliance.screening.requests import DOCUMENT_PREFIX, OTHER_FIELDS
from tallystick.services.iso.messages.data_subjects import parse_iban
from tallystick.services.iso.screening.screened_fields import (
    ACCOUNTS,
    EXEMPT_TAGS,
    EXTENSIONS,
    FREE_TEXT,
    LABELS,
    ROLES,
)
from tallystick.services.personal_data.identifiers import (
    account_number_identifier,
    iban_identifier,
    name_identifier,
)
from tallystick.services.personal_data.payee_entry import bic_identifier

_BICS: Final = ("BICFI", "BIC", "AnyBIC", "BICOrBEI")
_COUNTRIES: Final = ("Ctry", "CtryOfRes")
_TEXT: Final = re.compile(r">([^<>]+)<")
_LONG_WORD: Final = re.compile(r"\w{4}")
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
    documents: list[int]


class _Layout(NamedTuple):
    """Where a document's texts are. Each inner list is one text, which may span several fields."""

    parties: list[_PartyFields]
    free_texts: list[list[int]]
    other_texts: list[list[int]]
    attributes: list[str]


def extract_parties(canonical: bytes) -> tuple[ScreenedParty, ...]:
    """Return the parties that have a name, identifier or country, each once with all its roles.

    The message's remaining texts follow as parties with the role `REMITTANCE_TEXT`.
    """
    parts = _TEXT.split(canonical.decode())
    texts = ["", *(map(unescape, parts[1::2]) if b"&" in canonical else parts[1::2])]
    markup = "\0".join(parts[::2])
    locate = _locate_cached if len(markup) <= CACHED_MARKUP_MAX else _locate_fields
    layout = locate(markup)
    parties: dict[object, ScreenedParty] = {}
    for fields in layout.parties:
        party = _build_party(fields, texts)
        if party.name or party.mark:
            key = party.identity, party.identifiers, party.locations
            first = parties.setdefault(key, party)
            if first is not party and party.role not in first.role.split(", "):
                parties[key] = replace(first, role=f"{first.role}, {party.role}")
    for indexes in layout.free_texts:
        if text := " ".join([texts[index] for index in indexes]).strip():
            parties[text] = ScreenedParty(text, REMITTANCE_TEXT)
    others = ["\n".join([texts[index] for index in indexes]) for indexes in layout.other_texts]
    if text := "\0".join([*others, *layout.attributes]):
        parties[None] = ScreenedParty(text, REMITTANCE_TEXT, party_type=OTHER_FIELDS)
    return tuple(parties.values())


def names_both_customers(parties: tuple[ScreenedParty, ...]) -> bool:
    """Return whether a message's parties include the names of its debtor and its creditor."""
    roles = {role for party in parties if party.name for role in party.role.split(", ")}
    return {"debtor", "creditor"} <= roles


def _build_party(fields: _PartyFields, texts: list[str]) -> ScreenedParty:
    values = [texts[index] for index in fields.values]
    name, bic, lei, birth_date, iban, number, bank_bic, system, member = values
    mark = ""
    if number and not iban:
        iban = parse_iban(number)
    if iban:
        mark = iban_identifier(iban)
    elif number and (bank_bic or (system and member)):  # like `data_subjects.bank_identifier`
        mark = account_number_identifier(bank_bic or f"{system}/{member}", number)
    account = mark or (number and account_number_identifier("", number))
    if (bic or lei) and (fields.is_bank or not (name or mark)):
        mark = bic_identifier(bic or lei)
    countries = {iban[:2], bic[4:6], *[texts[index] for index in fields.countries]}
    for index in fields.address_lines:
        parts = [texts[index], texts[index].rpartition(",")[2]]
        if not fields.countries:  # its name can be anywhere, but a short word is rarely its code
            words = re.findall(r"[^\W\d]+", texts[index])
            phrases = (
                " ".join(words[start:end]) for start, end in combinations(range(len(words) + 1), 2)
            )
            parts += [phrase for phrase in phrases if _LONG_WORD.search(phrase)]
        countries.update(find_country_code(part) or "" for part in parts if len(part.strip()) > 2)
    identifiers, locations = tuple(filter(None, (iban, bic, lei))), tuple(sorted(countries - {""}))
    for index in fields.documents:
        identifiers += (DOCUMENT_PREFIX + texts[index],)
    if account not in ("", mark):  # a freeze must still find it
        identifiers += (account,)
    if not (name or mark) and (identifiers or locations):
        mark = name_identifier(" ".join((fields.role, *identifiers, *locations)))
    return ScreenedParty(name, fields.role, mark, identifiers, birth_date, locations=locations)


def _locate_fields(markup: str) -> _Layout:
    """Return the layout of markup with NUL in place of texts."""
    # Renaming the namespace declaration leaves the tags unqualified.
    first, *others = markup.replace(" xmlns=", " ns=", 1).split("\0")
    numbered = "".join(f">{index}<{part}" for index, part in enumerate(others, 1))
    root = fromstring(first + numbered)  # noqa: S314  # the gateway wrote it, without a DTD
    parties = [party for parent in root.iter() for party in _iter_parties(parent)]
    layout = _Layout(parties, [_list_indexes(root, *FREE_TEXT)], [], [])
    located = {0, *layout.free_texts[0]}
    for party in parties:
        located.update(party.values[:3], party.values[4:5], party.countries)
    extended = {item for tag in EXTENSIONS for part in root.iter(tag) for item in part.iter()}
    for tag, elements in groupby(root.iter(), lambda element: element.tag):
        indexes = []
        for element in elements:
            if element in extended:
                layout.attributes.extend(element.attrib.values())
            if element in extended or tag not in EXEMPT_TAGS:
                indexes += [int(element.text or 0), int(element.tail or 0)]
        if indexes := [index for index in indexes if index not in located]:
            if tag in _COUNTRIES:
                parties.append(_PartyFields("reported country", False, (0,) * 9, indexes, [], []))
            is_label = tag.rpartition("}")[2] in LABELS  # an extension has its own namespace
            (layout.free_texts if is_label else layout.other_texts).append(indexes)
    return layout


def _iter_parties(parent: Element) -> Iterator[_PartyFields]:
    """Yield the parties among an element's children, and the holders of accounts without one."""
    for element in parent:
        tag, holder = element.tag, element.tag.removesuffix("Acct")
        is_choice = tag in ("Pty", "Agt") and parent.tag in ROLES
        if (tag in ROLES and not is_choice) or (tag.isalnum() and element.find("Adr") is not None):
            yield _locate_party(parent, element)
        elif tag in ACCOUNTS and parent.find(holder) is None:
            yield _locate_party(parent, Element(holder))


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
    countries, lines = _list_indexes(party, *_COUNTRIES), _list_indexes(party, "AdrLine")
    paths = ".//OrgId/Othr/Id", ".//PrvtId/Othr/Id", "TaxId", "RegnId"
    documents = [int(item.text or 0) for path in paths for item in party.iterfind(path)]
    role = ROLES.get(party.tag, f"party in {party.tag}")
    return _PartyFields(role, is_bank, values, countries, lines, documents)


def _find_index(element: Element | None, *tags: str) -> int:
    """Return the first text of the first of these tags that has one within an element."""
    matches = () if element is None else (child for tag in tags for child in element.iter(tag))
    return next((int(child.text) for child in matches if child.text), 0)


def _list_indexes(element: Element, *tags: str) -> list[int]:
    return [int(child.text or 0) for child in element.iter() if child.tag in tags]
