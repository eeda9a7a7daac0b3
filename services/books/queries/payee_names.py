"""Adds payee names from a bank's directory to the web pages and exports that its staff see.

Streams, webhooks and API responses never include names, because data that has left the books
service cannot be erased.
"""

from collections.abc import Mapping
from dataclasses import replace

from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.payee_directory import find, names_of
from tallystick.services.personal_data.payee_entry import parse_payee_query


def for_people(look: ReadSnapshot) -> ReadSnapshot:
    """Return a copy of the database snapshot that adds payee names to query results, for display to
    bank staff.
    """
    return replace(look, names_payees=True)


def named(look: ReadSnapshot, viewer: Viewer, people: Mapping[int, Party]) -> Mapping[int, Party]:
    """Add names from the caller's payee directory to a set of accounts.

    The accounts are returned unchanged unless the snapshot was created with `for_people`.
    """
    if not look.names_payees or look.vault is None or not people or not _has_directory(viewer):
        return people
    accounts = {party.account for party in people.values()}
    names = names_of(look.connection, look.vault, viewer.bank or 0, accounts)
    if not names:
        return people
    return {
        number: replace(party, name=names.get(party.account, ""))
        for number, party in people.items()
    }


def find_payee_accounts(look: ReadSnapshot, viewer: Viewer, text: str) -> Mapping[bytes, str]:
    """Return the accounts and names of the payees that match a name, IBAN or account number."""
    if look.vault is None or not _has_directory(viewer):
        return {}
    marks = parse_payee_query(text).marks
    found = find(look.connection, look.vault, viewer.bank or 0, marks, ended=True)
    payees = [each.payee for some in found.values() for each in some]
    return {payee.account: payee.name for payee in payees}


def _has_directory(viewer: Viewer) -> bool:
    return viewer.bank is not None and not viewer.everything
