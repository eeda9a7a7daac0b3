"""Exports and erases the personal data in payment references, notes and webhooks. Also rebuilds
their search index when its secret is rotated.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Row, Table, delete, select, tuple_, update

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.projection.decoded_transactions import SEIZE
from tallystick.services.books.shard import shard_of
from tallystick.services.books.store import notes, payment_references
from tallystick.services.books.store.encryption import (
    REFERENCE,
    WEBHOOK,
    decode_people,
    encode_people,
    note_purpose,
    reference_purpose,
)
from tallystick.services.books.store.payment_references import PaymentKey, batched
from tallystick.services.books.store.tables import DELIVERIES, NOTES, REFERENCES, WEBHOOKS
from tallystick.services.books.tables import GENERATIONS, tables_of
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.personal_data import person_keys
from tallystick.services.personal_data.identifiers import account_mark, folded
from tallystick.services.personal_data.record_kinds import (
    SAMPLE,
    After,
    DataSubject,
    Kind,
    Record,
    Separation,
)
from tallystick.services.personal_data.vault import Vault

TOKEN_BATCH_ROWS: Final = 1_000
"""Number of rows per batch when search tokens are rebuilt."""


def _references_about(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[Record]:
    for row in _reference_rows(connection, subject):
        for (account, id_), text in payment_references.read(vault, [row]).items():
            yield Record(
                row.noted_ms,
                {"payment": f"{account.hex()} {id_.hex()}", "reference": text},
            )


def _erase_references(connection: Connection, subject: DataSubject) -> int:
    named = [(row.account, row.id) for row in _reference_rows(connection, subject)]
    for some in batched(named):
        connection.execute(delete(REFERENCES).where(payment_references.matches_payments(some)))
    return len(named)


def _reference_rows(connection: Connection, subject: DataSubject) -> Iterator[Row[Any]]:
    """Yield the references of payments that the person sent or received, since either may name
    them.
    """
    own = _own(REFERENCES, subject)
    seen: set[PaymentKey] = set()
    for where in (
        own,
        *map(payment_references.matches_payments, batched(paid_to(connection, subject.accounts))),
    ):
        for row in connection.execute(
            select(REFERENCES).where(where).order_by(REFERENCES.c.noted_ms)
        ).all():
            if (row.account, row.id) not in seen:
                seen.add((row.account, row.id))
                yield row


def paid_to(connection: Connection, accounts: Sequence[bytes]) -> list[PaymentKey]:
    """Return the (payer, id) of every payment that these accounts received."""
    current = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    generation = connection.execute(current).scalar()
    if generation is None or not accounts:
        return []
    tables = tables_of(generation)
    payments, entries, known = tables.payments.c, tables.entries.c, tables.accounts
    payer = known.alias("payer")
    rows = connection.execute(
        select(payer.c.account, payments.id)
        .select_from(known)
        .join(tables.entries, entries.account == known.c.number)
        .join(tables.payments, payments.position == entries.position)
        .join(payer, payer.c.number == payments.payer)
        .where(known.c.account.in_(accounts), entries.side % 2 == 1, payments.kind != SEIZE)
    )
    found = [(account, id_) for account, id_ in rows]
    if shard_of(connection, generation) is not None:  # another shard's account has no entries
        sent = connection.execute(
            select(payer.c.account, payments.id)
            .select_from(known)
            .join(tables.entries, entries.other == known.c.number)
            .join(tables.payments, payments.position == entries.position)
            .join(payer, payer.c.number == payments.payer)
            .where(known.c.account.in_(accounts), payments.payee == known.c.number)
            .where(payments.status == int(Status.SETTLED), payments.kind != SEIZE)
        )
        found += [(account, id_) for account, id_ in sent]
    return found


def _renew_references(connection: Connection, vault: Vault, after: After | None) -> After | None:
    keys = REFERENCES.c.account, REFERENCES.c.id
    rows = _next(connection, REFERENCES, keys, after)
    for (account, id_), text in payment_references.read(vault, rows).items():
        token = vault.tokens(folded(text), REFERENCE)[0]
        connection.execute(
            update(REFERENCES)
            .where(REFERENCES.c.account == account, REFERENCES.c.id == id_)
            .values(token=token)
        )
    return (rows[-1].account, rows[-1].id) if rows else None


def _notes_about(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    rows = connection.execute(
        select(NOTES).where(NOTES.c.account.in_(subject.accounts)).order_by(NOTES.c.number)
    ).all()
    for note in notes.read(vault, rows):
        yield Record(note.written_ms, {"note": note.text, "author": note.author})


def _erase_notes(connection: Connection, subject: DataSubject) -> int:
    return connection.execute(delete(NOTES).where(_own(NOTES, subject))).rowcount


def _webhook_rows(connection: Connection, subject: DataSubject) -> Sequence[Row[Any]]:
    """Return the webhooks that a person created, and those that subscribe to one of that person's
    accounts alone.

    The table is small, so it is scanned in full.
    """
    rows = connection.execute(select(WEBHOOKS).order_by(WEBHOOKS.c.number)).all()
    ids = set(subject.ids)
    return [
        row
        for row in rows
        if row.account in subject.accounts or ids.intersection(decode_people(row.people))
    ]


def _webhooks_about(connection: Connection, _: Vault, subject: DataSubject) -> Iterable[Record]:
    for row in _webhook_rows(connection, subject):
        yield Record(row.made_ms, {"address": row.url})


def _erase_webhooks(connection: Connection, subject: DataSubject) -> int:
    numbers = [row.number for row in _webhook_rows(connection, subject)]
    connection.execute(delete(DELIVERIES).where(DELIVERIES.c.webhook.in_(numbers)))
    return connection.execute(delete(WEBHOOKS).where(WEBHOOKS.c.number.in_(numbers))).rowcount


def _renew_webhooks(connection: Connection, vault: Vault, after: After | None) -> After | None:
    rows = _next(connection, WEBHOOKS, (WEBHOOKS.c.number,), after)
    for webhook in subscriptions.read(vault, rows):
        token = vault.tokens(subscriptions.serialize_viewer(webhook.viewer), WEBHOOK)[0]
        connection.execute(
            update(WEBHOOKS).where(WEBHOOKS.c.number == webhook.number).values(maker=token)
        )
    return (rows[-1].number,) if rows else None


def _next(
    connection: Connection, table: Table, keys: Sequence[ColumnElement[Any]], after: After | None
) -> Sequence[Row[Any]]:
    """Return the next batch of a table's rows, in primary key order."""
    some = select(table).order_by(*keys).limit(TOKEN_BATCH_ROWS)
    if after is not None:
        some = some.where(tuple_(*keys) > tuple_(*after))
    return connection.execute(some).all()


def _own(table: Table, subject: DataSubject) -> ColumnElement[bool]:
    """Return a SQL condition that selects the rows concerning a person's accounts.

    If the person's identifiers are lost, it matches by person id, which requires a full scan.
    """
    if subject.marks:
        return table.c.account.in_(subject.accounts)
    return table.c.people.in_(subject.ids)


def _shared_references(
    connection: Connection, _: Vault, subject: DataSubject, held: DataSubject
) -> int:
    own = {(row.account, row.id) for row in _reference_rows(connection, subject)}
    if not own:
        return 0
    payers = set(held.accounts)
    received = {each for some in person_keys.batched(payers) for each in paid_to(connection, some)}
    return sum(named[0] in payers or named in received for named in own)


def _shared_webhooks(
    connection: Connection, _: Vault, subject: DataSubject, held: DataSubject
) -> int:
    own = {row.number for row in _webhook_rows(connection, subject)}
    return sum(row.number in own for row in _webhook_rows(connection, held))


def _reassign_references(connection: Connection, vault: Vault, separation: Separation) -> None:
    _reassign(connection, vault, separation, REFERENCES, reference_purpose)


def _reassign_notes(connection: Connection, vault: Vault, separation: Separation) -> None:
    _reassign(connection, vault, separation, NOTES, note_purpose)


def _reassign(
    connection: Connection,
    vault: Vault,
    separation: Separation,
    table: Table,
    purpose_of: Callable[[bytes, bytes], str],
) -> None:
    for account in DataSubject((), tuple(separation.owners)).accounts:
        owner = separation.owners[account_mark(account)]
        misplaced = select(table).where(table.c.account == account, table.c.people != owner)
        for row in connection.execute(misplaced).all():
            purpose = purpose_of(account, row.id)
            if (data := vault.open(decode_people(row.people), row.sealed, purpose)) is not None:
                key = [column == row._mapping[column] for column in table.primary_key]
                sealed = vault.seal([owner], data, purpose)
                connection.execute(
                    update(table).where(*key).values(people=encode_people([owner]), sealed=sealed)
                )


def _reassign_webhooks(connection: Connection, vault: Vault, separation: Separation) -> None:
    rows = _webhook_rows(connection, DataSubject(tuple(separation.ids), ()))
    for webhook in subscriptions.read(vault, rows):
        viewer = subscriptions.serialize_viewer(webhook.viewer)
        columns = subscriptions.sealed_columns(vault, viewer, webhook.secrets)
        connection.execute(
            update(WEBHOOKS).where(WEBHOOKS.c.number == webhook.number).values(columns)
        )


def _stale_references(connection: Connection, vault: Vault) -> bool:
    keys = REFERENCES.c.account, REFERENCES.c.id
    for order in (keys, [key.desc() for key in keys]):
        rows = connection.execute(select(REFERENCES).order_by(*order).limit(SAMPLE)).all()
        tokens = {(row.account, row.id): row.token for row in rows}
        for named, text in payment_references.read(vault, rows).items():
            if tokens[named] not in vault.tokens(folded(text), REFERENCE):
                return True
    return False


def _stale_webhooks(connection: Connection, vault: Vault) -> bool:
    rows = connection.execute(select(WEBHOOKS)).all()
    makers = {row.number: row.maker for row in rows}
    return any(
        makers[each.number]
        not in vault.tokens(subscriptions.serialize_viewer(each.viewer), WEBHOOK)
        for each in subscriptions.read(vault, rows)
    )


KINDS: Final = (
    Kind(
        "references",
        _references_about,
        _erase_references,
        _renew_references,
        shared=_shared_references,
        reassign=_reassign_references,
        is_stale=_stale_references,
    ),
    Kind("notes", _notes_about, _erase_notes, reassign=_reassign_notes),
    Kind(
        "webhooks",
        _webhooks_about,
        _erase_webhooks,
        _renew_webhooks,
        shared=_shared_webhooks,
        reassign=_reassign_webhooks,
        is_stale=_stale_webhooks,
    ),
)
"""The kinds of personal records that the books service stores."""
