"""A bank's embargoed countries.

They are stored as one more list of the bank, with an entry per country. They therefore have
versions, appear in the access log, and their hits are reviewed like any other.
"""

import re
from collections.abc import Iterable

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.identifier_codes import find_country_error
from tallystick.services.compliance.screening.hits import ListMatch
from tallystick.services.compliance.screening.lists import (
    EMBARGO_LIST,
    list_versions,
    load_list_content,
)
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList, decode_entries
from tallystick.services.fraud.screening.list_import import import_list


def parse_countries(countries: Iterable[str]) -> list[str]:
    """Return these ISO 3166 codes in normal form. They may be separated by commas or spaces.

    Raises:
        OperationalError: A code is invalid, or there is none.
    """
    codes = sorted(set(re.findall(r"[^\s,;]+", " ".join(countries).upper())))
    if invalid_codes := [code for code in codes if find_country_error(code)]:
        raise OperationalError(
            f"not an ISO 3166 country code: {', '.join(invalid_codes)}; use two letters, such as KP"
        )
    if not codes:
        raise OperationalError("no country was given; use two-letter codes, such as KP")
    return codes


def replace_embargoes(
    connection: Connection, bank: int, countries: Iterable[str], now_ms: int
) -> bool:
    """Put these countries in force, as read by `parse_countries`. Return whether they are new."""
    entries = tuple(ListEntry(code, "other", code) for code in parse_countries(countries))
    return import_list(connection, bank, EMBARGO_LIST, SanctionsList(entries), now_ms, force=True)[
        1
    ]


def read_embargoes(connection: Connection, bank: int) -> list[str]:
    """Return the codes of a bank's embargoed countries."""
    for version in list_versions(connection, bank):
        if not version.is_name_list and (content := load_list_content(connection, version)):
            return [entry.id for entry in decode_entries(version.name, content, version.digest)]
    return []


def build_embargo_match(entry: ListEntry) -> ListMatch:
    """Return the match of a party that is located in the entry's country."""
    reason = f"the party's address, residence, IBAN or BIC is in {entry.id}"
    return ListMatch(EMBARGO_LIST, entry.id, entry.fingerprint, entry.name, 100, (reason,), ())
