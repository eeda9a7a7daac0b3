"""Extracts every person, organization and bank that a payment message names, for screening.

It reads the canonical document instead of the parsed content, which omits ultimate parties,
intermediaries and a return's chain. Addresses and free text are not extracted.
"""

from typing import Final
from xml.etree.ElementTree import Element, fromstring

from tallystick.services.books.store.screening_hits import ScreenedParty
from tallystick.services.personal_data.identifiers import iban_mark, number_mark
from tallystick.services.personal_data.payee_entry import bank_mark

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


def parties_in(canonical: bytes) -> tuple[ScreenedParty, ...]:
    """Return the parties that have a name or an identifier, each once, in its first role."""
    # Renaming the namespace declaration leaves the tags unqualified.
    root = fromstring(canonical.replace(b" xmlns=", b" ns=", 1))  # noqa: S314  # the gateway wrote it, without a DTD
    found: dict[object, ScreenedParty] = {}
    for parent in root.iter():
        for element in parent:
            if element.tag in _ROLES:
                party = _party(parent, element)
                if party.name or party.identifiers:
                    found.setdefault((party.identity, party.identifiers), party)
    return tuple(found.values())


def _party(parent: Element, element: Element) -> ScreenedParty:
    name, bic, lei = _first(element, "Nm"), _first(element, *_BICS), _first(element, "LEI")
    account, iban, mark = parent.find(f"{element.tag}Acct"), "", ""
    if account is not None:
        iban, number = _first(account, "IBAN"), account.findtext("Id/Othr/Id")
        if iban:
            mark = iban_mark(iban)
        elif number and (code := _bank_code(parent.find(f"{element.tag}Agt"))):
            mark = number_mark(code, number)
    is_bank = next(element.iter("FinInstnId"), None) is not None
    if (bic or lei) and (is_bank or not (name or mark)):
        mark = bank_mark(bic or lei)
    identifiers = tuple(filter(None, (iban, bic, lei)))
    return ScreenedParty(name, _ROLES[element.tag], mark, identifiers, _first(element, "BirthDt"))


def _bank_code(agent: Element | None) -> str:
    """Return a bank's BIC or clearing system member id, like `data_subjects.code_of`."""
    if agent is None:
        return ""
    system, member = agent.findtext(".//ClrSysId/*"), _first(agent, "MmbId")
    return _first(agent, *_BICS) or (f"{system}/{member}" if system and member else "")


def _first(element: Element, *tags: str) -> str:
    return next((each.text for tag in tags for each in element.iter(tag) if each.text), "")
