"""Determines which bank an agent or an IBAN in a message belongs to.

SEPA orders need no BIC, so the setting `bank_codes` maps the national bank codes in IBANs to BICs.
"""

import re
from collections.abc import Mapping
from typing import Final

from tallystick.network.iso20022.values import Agent

BANK_CODE: Final = re.compile(r"[A-Z]{2}[A-Z0-9]{1,30}")
"""A country code, followed by the characters that come after an IBAN's check digits."""

_ITALIAN_FORMAT: Final = ("IT", "SM")
"""Countries whose IBANs have a check letter before the bank code."""

_IBAN_COUNTRY: Final = {
    territory: country
    for country, territories in {
        "FI": "AX",
        "FR": "BL GF GP MC MF MQ NC PF PM RE TF WF YT",
        "GB": "GG IM JE",
        "DK": "FO GL",
    }.items()
    for territory in territories.split()
}
"""Territories whose banks share a banking system, and often IBANs, with another country."""


class BankCodes:
    """The configured bank codes, such as `DE37040044`, each with its bank's BIC."""

    def __init__(self, bics: Mapping[str, str]) -> None:
        self._bics = dict(bics)
        self._banks = {bic[:8] for bic in bics.values()}
        self._lengths = sorted({len(code) for code in bics}, reverse=True)

    def find_bic(self, iban: str) -> str | None:
        """Return the BIC for the longest configured code that matches, or None."""
        code = (iban[:2] + iban[5 if iban[:2] in _ITALIAN_FORMAT else 4 :]).upper()
        return next(filter(None, (self._bics.get(code[:length]) for length in self._lengths)), None)

    def is_foreign_iban(self, iban: str, bic: str) -> bool:
        """Return whether an IBAN is known not to belong to the bank with this BIC.

        If no bank code is configured for that bank, the IBAN is excluded only if it has another
        bank's code or is from another country.
        """
        if (iban_bic := self.find_bic(iban)) is not None:
            return iban_bic[:8] != bic[:8]
        countries = {_IBAN_COUNTRY.get(country, country) for country in (iban[:2], bic[4:6])}
        return bic[:8] in self._banks or len(countries) > 1


def is_same_bank(first: Agent | None, second: Agent | None) -> bool | None:
    """Return whether two agents are the same bank, ignoring branches, or None if that is
    unknown.
    """
    if first is None or second is None:
        return None
    if first.bic and second.bic:
        return first.bic[:8] == second.bic[:8]
    if first.member_id and second.member_id and first.clearing_system == second.clearing_system:
        return first.member_id == second.member_id
    return None
