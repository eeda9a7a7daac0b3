"""Marks the customers of the instant payments that Article 5d of Regulation (EU) 260/2012 covers.

The regulation applies to payments in euro between banks in the EEA (Article 1). Only there must the
other bank screen its own customer. A message that leaves a bank's country in doubt gets no mark.
"""

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from tallystick.services.compliance.screening.hits import EeaInstant, ScreenedParty
from tallystick.services.iso.interbank.travel_rule import EEA

_BANK: Final = re.compile(r"<FinInstnId>(?:<BICFI>(\w+)</BICFI>)?")
"""Matches every bank in a canonical pacs.008, also one that has no BIC."""


def mark_eea_instant(
    parties: Sequence[ScreenedParty],
    canonical: bytes,
    currency: str,
    own_bic: str,
    payer: bytes | None = None,
) -> tuple[ScreenedParty, ...]:
    """Return a message's parties, given those of `mark_customers`.

    `payer` is the ledger account that pays an incoming payment. The fraud service verifies that the
    instructing agent has this account, because the sender wrote the message.
    """
    customers = [party for party in parties if party.is_instant]
    if currency != "EUR" or len(customers) != 2:
        return tuple(parties)
    countries = {bic[4:6] for bic in (own_bic, *_BANK.findall(canonical.decode()))}
    countries.update(map(_get_iban_country, customers))
    countries.update(*(party.locations for party in parties if party.role.endswith(" agent")))
    senders = [party for party in parties if "instructing agent" in party.role.split(", ")]
    if not countries <= EEA or len(senders) != 1 or not senders[0].identifiers:
        return tuple(parties)
    mark = EeaInstant(None if payer is None else (senders[0].identifiers[0], payer))
    return tuple(replace(item, eea_instant=mark) if item.is_instant else item for item in parties)


def _get_iban_country(customer: ScreenedParty) -> str:
    return customer.identifiers[0][:2] if customer.mark.startswith("iban:") else ""
