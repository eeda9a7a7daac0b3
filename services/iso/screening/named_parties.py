"""Extracts every person, organization and bank that a payment message names, for screening.

It reads the canonical document instead of the parsed content, which omits ultimate parties,
intermediaries and a return's chain. Of an address, only the country is extracted.
"""

from typing import Final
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
_FREE_TEXT: Final = frozenset(("Ustrd", "AddtlRmtInf", "InstrInf", "InstrForDbtrAgt", "AddtlInf"))


def extract_parties(canonical: bytes) -> tuple[ScreenedParty, ...]:
    """Return the parties that have a name or an identifier, each once, in its first role.

    The message's free text, if it has any, follows as one party with the role `REMITTANCE_TEXT`.
    """
    # Renaming the namespace declaration leaves the tags unqualified.
    root = fromstring(canonical.replace(b" xmlns=", b" ns=", 1))  # noqa: S314  # the gateway wrote it, without a DTD
    parties: dict[object, ScreenedParty] = {}
    for parent in root.iter():
        for element in parent:
            if element.tag in _ROLES:
                party = _parse_party(parent, element)
                if party.name or party.identifiers:
                    parties.setdefault((party.identity, party.identifiers, party.locations), party)
    lines = (element.text or "" for element in root.iter() if element.tag in _FREE_TEXT)
    if text := " ".join(lines).strip():
        parties[REMITTANCE_TEXT] = ScreenedParty(text, REMITTANCE_TEXT)
    return tuple(parties.values())


def _parse_party(parent: Element, element: Element) -> ScreenedParty:
    texts = _index_texts(element)
    name = texts.get("Nm", "")
    bic = _get_bic(texts)
    lei = texts.get("LEI", "")
    account = parent.find(f"{element.tag}Acct")
    iban = mark = ""
    if account is not None:
        iban = _index_texts(account).get("IBAN", "")
        number = account.findtext("Id/Othr/Id")
        if iban:
            mark = iban_identifier(iban)
        elif number and (code := _parse_bank_code(parent.find(f"{element.tag}Agt"))):
            mark = account_number_identifier(code, number)
    is_bank = next(element.iter("FinInstnId"), None) is not None
    if (bic or lei) and (is_bank or not (name or mark)):
        mark = bic_identifier(bic or lei)
    identifiers = tuple(filter(None, (iban, bic, lei)))
    return ScreenedParty(
        name,
        _ROLES[element.tag],
        mark,
        identifiers,
        texts.get("BirthDt", ""),
        locations=_parse_locations(element, iban, bic),
    )


def _parse_locations(element: Element, iban: str, bic: str) -> tuple[str, ...]:
    """Return the countries of a party's addresses, residence, IBAN and BIC."""
    countries = {iban[:2], bic[4:6]}
    for child in element.iter():
        if child.tag in ("Ctry", "CtryOfRes"):
            countries.add(child.text or "")
        elif child.tag == "AdrLine":  # pain.001.001.03 allows an address without `Ctry`
            line = child.text or ""
            parts = line, line.rpartition(",")[2]
            countries.update(
                find_country_code(part) or "" for part in parts if len(part.strip()) > 2
            )
    return tuple(sorted(countries - {""}))


def _parse_bank_code(agent: Element | None) -> str:
    """Return a bank's BIC or clearing system member id, like `data_subjects.bank_identifier`."""
    if agent is None:
        return ""
    texts = _index_texts(agent)
    if bic := _get_bic(texts):
        return bic
    system, member = agent.findtext(".//ClrSysId/*"), texts.get("MmbId")
    return f"{system}/{member}" if system and member else ""


def _index_texts(element: Element) -> dict[str, str]:
    """Return the first text of each tag within an element."""
    return {child.tag: child.text for child in reversed([*element.iter()]) if child.text}


def _get_bic(texts: dict[str, str]) -> str:
    return next(filter(None, map(texts.get, _BICS)), "")
