"""Lists, erases and re-indexes a data subject's entries in the payee directory."""

from collections.abc import Iterator
from typing import Final

from sqlalchemy import Connection, delete, select

from tallystick.services.personal_data.identifiers import account_mark, iban_mark, number_mark
from tallystick.services.personal_data.payee_directory import (
    KIND,
    PAYEE_MARKS,
    PAYEES,
    entries,
    find,
    mark,
)
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.record_kinds import SAMPLE, After, DataSubject, Kind, Record
from tallystick.services.personal_data.tables import linked, unlink
from tallystick.services.personal_data.vault import Vault

RENEWED: Final = 1_000
"""Number of entries whose search tokens are rewritten per transaction."""


def _about(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    ids = sorted(linked(connection, KIND, subject.ids))
    for entry in entries(connection, vault, ids):
        payee = entry.payee
        says = {
            "name": payee.name,
            "account": payee.account.hex(),
            "iban": payee.iban,
            "bic": payee.bic,
            "number": payee.number,
            "written by": entry.author,
            "ended by": entry.ended_by or "",
        }
        if entry.ended_ms is not None:  # a corrected entry may name another person's account
            marks = {
                "account": account_mark(payee.account),
                "iban": iban_mark(payee.iban),
                "number": number_mark(payee.bic, payee.number),
            }
            says |= {field: "" for field, each in marks.items() if each not in subject.marks}
        yield Record(entry.added_ms, {name: text for name, text in says.items() if text})


def _erase(connection: Connection, subject: DataSubject) -> int:
    ids = linked(connection, KIND, subject.ids)
    for some in batched(ids):
        connection.execute(delete(PAYEE_MARKS).where(PAYEE_MARKS.c.payee.in_(some)))
        connection.execute(delete(PAYEES).where(PAYEES.c.id.in_(some)))
    unlink(connection, KIND, ids)
    return len(ids)


def _renew(connection: Connection, vault: Vault, after: After | None) -> After | None:
    rows = connection.execute(
        select(PAYEES.c.id, PAYEES.c.owner)
        .where(PAYEES.c.id > (b"" if after is None else after[0]))
        .order_by(PAYEES.c.id)
        .limit(RENEWED)
    ).all()
    if not rows:
        return None
    owners = {row.id: row.owner for row in rows}
    connection.execute(delete(PAYEE_MARKS).where(PAYEE_MARKS.c.payee.in_(list(owners))))
    for entry in entries(connection, vault, list(owners)):
        mark(connection, vault, owners[entry.id], [(entry.id, entry.payee)])
    return (rows[-1].id,)


def _is_stale(connection: Connection, vault: Vault) -> bool:
    for order in (PAYEES.c.id, PAYEES.c.id.desc()):
        rows = connection.execute(select(PAYEES.c.id, PAYEES.c.owner).order_by(order).limit(SAMPLE))
        owners = {row.id: row.owner for row in rows}
        for entry in entries(connection, vault, list(owners)):
            sought = entry.payee.marks[-2]  # the most specific one besides the ledger account
            found = find(connection, vault, owners[entry.id], [sought], ended=True)
            if entry not in found.get(sought, ()):
                return True
    return False


PAYEE_RECORDS: Final = Kind("payees", _about, _erase, _renew, is_stale=_is_stale)
