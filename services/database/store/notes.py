"""Stores the notes that staff attach to a payment or an account, such as how it was handled."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from sqlalchemy import ColumnElement, Connection, Row, delete, insert, select, update

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.store.encryption import (
    decode_person_ids,
    encode_person_ids,
    lookup_account_owners,
    note_associated_data,
)
from tallystick.services.database.tables.user_data import NOTE_MAX, NOTES
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.authors import (
    conceal_principal,
    is_pseudonym,
    resolve_pseudonyms,
)
from tallystick.services.personal_data.vault import Vault

NOTES_SHOWN_MAX: Final = 200
_NOTE_ENCODER: Final = msgspec.json.Encoder()
_NOTE_DECODER: Final = msgspec.json.Decoder(tuple[str, str])
"""Decodes a note's text and author."""


@dataclass(frozen=True, slots=True)
class Note:
    """A staff note on a payment or an account."""

    text: str
    author: str
    written_ms: int


def add_note(
    connection: Connection,
    vault: Vault,
    viewer: Viewer,
    account: bytes,
    payment_id: bytes | None,
    text: str,
    now_ms: int,
) -> Note:
    """Store a note for the viewer's institution, on a payment or (if `payment_id` is None) on the
    account.

    Raises `Refused(BAD_FIELD)` if the text is empty or too long.
    """
    text = text.strip()
    if not text or len(text) > NOTE_MAX or "\0" in text:
        raise bad_field_error(
            f"a note must have 1 to {NOTE_MAX:,} characters and no NUL characters"
        )
    owner = _note_owner(viewer)
    people = lookup_account_owners(vault, [account])
    author = conceal_principal(vault, viewer.name)
    row = {
        "owner": owner,
        "account": account,
        "id": payment_id,
        "people": encode_person_ids(people),
        "sealed": vault.encrypt(
            people, _NOTE_ENCODER.encode((text, author)), note_associated_data(account, payment_id)
        ),
        "written_ms": now_ms,
        "written_by": author,
    }
    connection.execute(insert(NOTES), row)
    return Note(text, viewer.name, now_ms)


def list_notes(
    connection: Connection, vault: Vault, viewer: Viewer, account: bytes, payment_id: bytes | None
) -> list[Note]:
    """Return the notes of the viewer's institution on a payment or account, oldest first."""
    payment_condition = NOTES.c.id.is_(None) if payment_id is None else NOTES.c.id == payment_id
    rows = connection.execute(
        select(NOTES)
        .where(NOTES.c.account == account, payment_condition, _owner_condition(_note_owner(viewer)))
        .order_by(NOTES.c.number)
        .limit(NOTES_SHOWN_MAX)
    )
    return decrypt_notes(vault, rows)


def delete_notes(connection: Connection, condition: ColumnElement[bool]) -> int:
    return connection.execute(delete(NOTES).where(condition)).rowcount


def decrypt_notes(vault: Vault, rows: Iterable[Row[Any]]) -> list[Note]:
    """Decrypt note rows, skipping those of people who have been erased."""
    notes = [note for _, note in decrypt_note_rows(vault, rows)]
    names = resolve_pseudonyms(vault, {note.author for note in notes})
    return [Note(note.text, names[note.author], note.written_ms) for note in notes]


def decrypt_note_rows(vault: Vault, rows: Iterable[Row[Any]]) -> list[tuple[Row[Any], Note]]:
    """Return each row that can be decrypted, paired with its note. The author remains a
    pseudonym.
    """
    rows = list(rows)
    contents = vault.decrypt_many(
        (decode_person_ids(row.people), row.sealed, note_associated_data(row.account, row.id))
        for row in rows
    )
    return [
        (row, Note(*_NOTE_DECODER.decode(plaintext), row.written_ms))
        for row, plaintext in zip(rows, contents, strict=True)
        if plaintext is not None
    ]


def pseudonymize_plaintext_authors(connection: Connection, vault: Vault) -> None:
    """Replace author names that earlier releases stored in plaintext with pseudonyms."""
    query = select(NOTES).order_by(NOTES.c.number)
    oldest_notes = decrypt_note_rows(vault, connection.execute(query.limit(NOTES_SHOWN_MAX)))
    if all(is_pseudonym(note.author) for _, note in oldest_notes):
        return
    for row, note in decrypt_note_rows(vault, connection.execute(query)):
        if not is_pseudonym(note.author):
            plaintext = _NOTE_ENCODER.encode((note.text, conceal_principal(vault, note.author)))
            ciphertext = vault.encrypt(
                decode_person_ids(row.people), plaintext, note_associated_data(row.account, row.id)
            )
            connection.execute(
                update(NOTES).where(NOTES.c.number == row.number).values(sealed=ciphertext)
            )


def _note_owner(viewer: Viewer) -> int | None:
    """Return the owner of the viewer's notes: a bank id, or None for the regulator.

    Raises `Refused(FORBIDDEN)` for a customer's token.
    """
    if viewer.everything:
        return None
    if viewer.participant is None:
        raise Refused(
            RejectReason.FORBIDDEN, "Notes are available only to bank staff and regulators."
        )
    return viewer.participant


def _owner_condition(owner: int | None) -> ColumnElement[bool]:
    return NOTES.c.owner.is_(None) if owner is None else NOTES.c.owner == owner
