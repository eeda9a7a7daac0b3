"""Exports and erases the personal data in payment references, notes, approvals and webhooks. Also
rebuilds their search index when its secret is rotated.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Row, Table, delete, select, tuple_, update

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.database.blocks.decoded_transactions import SEIZE
from tallystick.services.database.shard import load_shard
from tallystick.services.database.store import approvals, notes, payment_references
from tallystick.services.database.store.encryption import (
    REFERENCE_PURPOSE,
    WEBHOOK_PURPOSE,
    approval_associated_data,
    decode_person_ids,
    note_associated_data,
    reassign_rows,
    reference_associated_data,
)
from tallystick.services.database.store.payment_references import PaymentKey, batch_payment_keys
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.database.tables.user_data import (
    APPROVALS,
    DELIVERIES,
    NOTES,
    REFERENCES,
    WEBHOOKS,
)
from tallystick.services.personal_data.identifiers import fold_text
from tallystick.services.personal_data.record_kinds import (
    SAMPLE_SIZE,
    After,
    DataSubject,
    Record,
    RecordKind,
    Separation,
    list_payment_uetrs,
    record_identifier,
)
from tallystick.services.personal_data.tables import LINKS, find_linked_records
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

TOKEN_BATCH_ROWS: Final = 1_000
"""Number of rows per batch when search tokens are rebuilt."""


def _export_references(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[Record]:
    for row in iter_reference_rows(connection, subject):
        for (account, id_), text in payment_references.decrypt_references(vault, [row]).items():
            yield Record(
                row.noted_ms,
                {"payment": f"{account.hex()} {id_.hex()}", "reference": text},
            )


def _erase_references(connection: Connection, subject: DataSubject) -> int:
    payment_keys = [(row.account, row.id) for row in iter_reference_rows(connection, subject)]
    payment_references.delete_references(connection, payment_keys)
    return len(payment_keys)


def iter_reference_rows(connection: Connection, subject: DataSubject) -> Iterator[Row[Any]]:
    """Yield the references of payments that the person sent or received, since either may name
    them.
    """
    sent_condition = _subject_condition(REFERENCES, subject)
    seen: set[PaymentKey] = set()
    received_batches = batch_payment_keys(find_received_payments(connection, subject.accounts))
    received_conditions = map(payment_references.payment_keys_condition, received_batches)
    for condition in (sent_condition, *received_conditions):
        query = select(REFERENCES).where(condition).order_by(REFERENCES.c.noted_ms)
        for row in connection.execute(query).all():
            if (row.account, row.id) not in seen:
                seen.add((row.account, row.id))
                yield row


def find_received_payments(connection: Connection, accounts: Sequence[bytes]) -> list[PaymentKey]:
    """Return the (payer, id) of every payment that these accounts received."""
    generation_query = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    generation = connection.execute(generation_query).scalar()
    if generation is None or not accounts:
        return []
    tables = define_generation_tables(generation)
    payments = tables.payments.c
    entries = tables.entries.c
    account_table = tables.accounts
    is_payee_entry = entries.side % 2 == 1
    payer = account_table.alias("payer")
    rows = connection.execute(
        select(payer.c.account, payments.id)
        .select_from(account_table)
        .join(tables.entries, entries.account == account_table.c.number)
        .join(tables.payments, payments.position == entries.position)
        .join(payer, payer.c.number == payments.payer)
        .where(account_table.c.account.in_(accounts), is_payee_entry, payments.kind != SEIZE)
    )
    payment_keys = [(account, id_) for account, id_ in rows]
    if load_shard(connection, generation) is not None:  # another shard's account has no entries
        cross_shard_rows = connection.execute(
            select(payer.c.account, payments.id)
            .select_from(account_table)
            .join(tables.entries, entries.other == account_table.c.number)
            .join(tables.payments, payments.position == entries.position)
            .join(payer, payer.c.number == payments.payer)
            .where(account_table.c.account.in_(accounts), payments.payee == account_table.c.number)
            .where(payments.status == int(Status.SETTLED), payments.kind != SEIZE)
        )
        payment_keys += [(account, id_) for account, id_ in cross_shard_rows]
    return payment_keys


def _rebuild_reference_tokens(
    connection: Connection, vault: Vault, after: After | None
) -> After | None:
    keys = REFERENCES.c.account, REFERENCES.c.id
    rows = _read_next_batch(connection, REFERENCES, keys, after)
    payment_references.rebuild_search_tokens(connection, vault, rows)
    return (rows[-1].account, rows[-1].id) if rows else None


def _export_notes(connection: Connection, vault: Vault, subject: DataSubject) -> Iterator[Record]:
    rows = connection.execute(
        select(NOTES).where(NOTES.c.account.in_(subject.accounts)).order_by(NOTES.c.number)
    ).all()
    for note in notes.decrypt_notes(vault, rows):
        yield Record(note.written_ms, {"note": note.text, "author": note.author})


def _erase_notes(connection: Connection, subject: DataSubject) -> int:
    return notes.delete_notes(connection, _subject_condition(NOTES, subject))


def _export_approvals(
    connection: Connection, vault: Vault, subject: DataSubject
) -> Iterator[Record]:
    query = select(APPROVALS).where(APPROVALS.c.account.in_(subject.accounts))
    rows = connection.execute(query.order_by(APPROVALS.c.number))
    own_approvals = approvals.decrypt_approvals(vault, rows)
    linked_digests = set(find_linked_records(connection, approvals.KIND, subject.ids))
    linked_digests -= {approval.digest for approval in own_approvals}
    for approval in (*own_approvals, *approvals.load_approvals(connection, vault, linked_digests)):
        link = record_identifier(approvals.KIND, approval.digest)
        payments = list_payment_uetrs(approval.transaction.id)
        for step in approval.steps:
            fields = {"approval": approval.digest.hex(), "action": step.action.value}
            fields |= {"reason": step.reason} if step.reason else {}
            yield Record(step.time_ms, fields, link=link, payments=payments)


def _erase_approvals(connection: Connection, subject: DataSubject) -> int:
    query = select(APPROVALS.c.digest).where(_subject_condition(APPROVALS, subject))
    digests = set(connection.scalars(query))
    digests.update(find_linked_records(connection, approvals.KIND, subject.ids))
    approvals.delete_approvals(connection, list(digests))
    return len(digests)


def find_webhook_rows(connection: Connection, subject: DataSubject) -> Sequence[Row[Any]]:
    """Return the webhooks that a person created, and those that subscribe to one of that person's
    accounts alone.

    The table is small, so it is scanned in full.
    """
    rows = connection.execute(select(WEBHOOKS).order_by(WEBHOOKS.c.number)).all()
    ids = set(subject.ids)
    return [
        row
        for row in rows
        if row.account in subject.accounts or ids.intersection(decode_person_ids(row.people))
    ]


def _export_webhooks(connection: Connection, _: Vault, subject: DataSubject) -> Iterable[Record]:
    for row in find_webhook_rows(connection, subject):
        yield Record(row.made_ms, {"address": row.url})


def _erase_webhooks(connection: Connection, subject: DataSubject) -> int:
    numbers = [row.number for row in find_webhook_rows(connection, subject)]
    connection.execute(delete(DELIVERIES).where(DELIVERIES.c.webhook.in_(numbers)))
    return connection.execute(delete(WEBHOOKS).where(WEBHOOKS.c.number.in_(numbers))).rowcount


def _rebuild_webhook_tokens(
    connection: Connection, vault: Vault, after: After | None
) -> After | None:
    rows = _read_next_batch(connection, WEBHOOKS, (WEBHOOKS.c.number,), after)
    for webhook in subscriptions.decrypt_webhooks(vault, rows):
        token = vault.search_tokens(
            subscriptions.serialize_viewer(webhook.viewer), WEBHOOK_PURPOSE
        )[0]
        connection.execute(
            update(WEBHOOKS).where(WEBHOOKS.c.number == webhook.number).values(maker=token)
        )
    return (rows[-1].number,) if rows else None


def _read_next_batch(
    connection: Connection, table: Table, keys: Sequence[ColumnElement[Any]], after: After | None
) -> Sequence[Row[Any]]:
    """Return the next batch of a table's rows, in primary key order."""
    query = select(table).order_by(*keys).limit(TOKEN_BATCH_ROWS)
    if after is not None:
        query = query.where(tuple_(*keys) > tuple_(*after))
    return connection.execute(query).all()


def _subject_condition(table: Table, subject: DataSubject) -> ColumnElement[bool]:
    """Return a SQL condition that selects the rows concerning a person's accounts.

    If the person's identifiers are lost, it matches by person id, which requires a full scan.
    """
    if subject.identifiers:
        return table.c.account.in_(subject.accounts)
    return table.c.people.in_(subject.ids)


def _count_shared_references(
    connection: Connection, _: Vault, subject: DataSubject, held_subject: DataSubject
) -> int:
    subject_keys = {(row.account, row.id) for row in iter_reference_rows(connection, subject)}
    if not subject_keys:
        return 0
    payers = set(held_subject.accounts)
    received = {
        received_key
        for batch in batched(payers)
        for received_key in find_received_payments(connection, batch)
    }
    return sum(payment_key[0] in payers or payment_key in received for payment_key in subject_keys)


def _count_shared_webhooks(
    connection: Connection, _: Vault, subject: DataSubject, held_subject: DataSubject
) -> int:
    subject_numbers = {row.number for row in find_webhook_rows(connection, subject)}
    return sum(row.number in subject_numbers for row in find_webhook_rows(connection, held_subject))


def _reassign_references(connection: Connection, vault: Vault, separation: Separation) -> None:
    reassign_rows(connection, vault, separation, REFERENCES, reference_associated_data)


def _reassign_notes(connection: Connection, vault: Vault, separation: Separation) -> None:
    reassign_rows(connection, vault, separation, NOTES, note_associated_data)


def _reassign_approvals(connection: Connection, vault: Vault, separation: Separation) -> None:
    """Reassign approvals, except those that the gateway reassigns with their messages."""
    linked_digests = select(LINKS.c.record).where(LINKS.c.kind == approvals.KIND)
    has_no_message = APPROVALS.c.digest.not_in(linked_digests)
    reassign_rows(
        connection, vault, separation, APPROVALS, approval_associated_data, has_no_message
    )


def _reassign_webhooks(connection: Connection, vault: Vault, separation: Separation) -> None:
    rows = find_webhook_rows(connection, DataSubject(tuple(separation.ids), ()))
    for webhook in subscriptions.decrypt_webhooks(vault, rows):
        viewer = subscriptions.serialize_viewer(webhook.viewer)
        columns = subscriptions.encrypt_webhook_columns(vault, viewer, webhook.secrets)
        connection.execute(
            update(WEBHOOKS).where(WEBHOOKS.c.number == webhook.number).values(columns)
        )


def _has_stale_reference_tokens(connection: Connection, vault: Vault) -> bool:
    keys = REFERENCES.c.account, REFERENCES.c.id
    for order in (keys, [key.desc() for key in keys]):
        rows = connection.execute(select(REFERENCES).order_by(*order).limit(SAMPLE_SIZE)).all()
        tokens = {(row.account, row.id): row.token for row in rows}
        for payment_key, text in payment_references.decrypt_references(vault, rows).items():
            if tokens[payment_key] not in vault.search_tokens(fold_text(text), REFERENCE_PURPOSE):
                return True
    return False


def _has_stale_webhook_tokens(connection: Connection, vault: Vault) -> bool:
    rows = connection.execute(select(WEBHOOKS)).all()
    creator_tokens = {row.number: row.maker for row in rows}
    return any(
        creator_tokens[webhook.number]
        not in vault.search_tokens(subscriptions.serialize_viewer(webhook.viewer), WEBHOOK_PURPOSE)
        for webhook in subscriptions.decrypt_webhooks(vault, rows)
    )


KINDS: Final = (
    RecordKind(
        "references",
        _export_references,
        _erase_references,
        _rebuild_reference_tokens,
        shared=_count_shared_references,
        reassign=_reassign_references,
        is_stale=_has_stale_reference_tokens,
    ),
    RecordKind("notes", _export_notes, _erase_notes, reassign=_reassign_notes),
    RecordKind("approvals", _export_approvals, _erase_approvals, reassign=_reassign_approvals),
    RecordKind(
        "webhooks",
        _export_webhooks,
        _erase_webhooks,
        _rebuild_webhook_tokens,
        shared=_count_shared_webhooks,
        reassign=_reassign_webhooks,
        is_stale=_has_stale_webhook_tokens,
    ),
)
"""The kinds of personal records that the books service stores."""
