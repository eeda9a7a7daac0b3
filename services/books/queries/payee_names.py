"""Whom a bank's directory knows behind the accounts of its payments: names for its own people's pages and files, and for nobody else.

Streams, webhooks and answers to programs carry none: whatever leaves the books cannot be forgotten with them.
"""

from collections.abc import Mapping
from dataclasses import replace

from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Party
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.payee_directory import find, names_of
from tallystick.services.personal_data.payee_entry import reading_of


def for_people(look: Look) -> Look:
    """The same look, whose payments say by name who is paid."""
    return replace(look, names_payees=True)


def named(look: Look, viewer: Viewer, people: Mapping[int, Party]) -> Mapping[int, Party]:
    """The same people, by the names that the viewer's bank has for them, if this look is for people."""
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


def accounts_named(look: Look, viewer: Viewer, text: str) -> Mapping[bytes, str]:
    """Accounts whose payees a text names, by name, IBAN or number, with their names."""
    if look.vault is None or not _has_directory(viewer):
        return {}
    marks = reading_of(text).marks
    found = find(look.connection, look.vault, viewer.bank or 0, marks, ended=True)
    payees = [each.payee for some in found.values() for each in some]
    return {payee.account: payee.name for payee in payees}


def _has_directory(viewer: Viewer) -> bool:
    return viewer.bank is not None and not viewer.everything
