"""Detects and repairs inconsistencies between the books database and the database of its encryption
keys, such as after restoring only one of them from a backup.

The table calls the books database "the store". Search tokens are the keyed hashes that are used to
look up encrypted records.

| state | detected by | repair |
|---|---|---|
| the store is older | the key database logs an erasure that the store lacks | delete the records |
| the keys are older | the store logs an erasure of a key that exists | destroy the key |
| the keys are older | records name a key that is missing | restore keys, or discard the records |
| either is older | search tokens match no current secret | rebuild them; also done at startup |

The books service checks at startup and raises an alert. It never deletes anything by itself.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import Connection, select, update

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.books.people import erasure
from tallystick.services.books.people.authorship import pseudonymize_plaintext_authors
from tallystick.services.books.people.personal_records import KINDS
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    list_open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.database.generations.table_generations import (
    initialize_books,
    read_generation_state,
)
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.encryption import decode_person_ids
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.tables.user_data import APPROVALS, NOTES, REFERENCES, WEBHOOKS
from tallystick.services.personal_data import person_keys, tables
from tallystick.services.personal_data.name_index import has_unindexed_names, index_names
from tallystick.services.personal_data.payee_records import PAYEE_RECORDS
from tallystick.services.personal_data.person_keys import STORES
from tallystick.services.personal_data.record_kinds import DataSubject, RecordKind
from tallystick.services.personal_data.vault import KEY_CACHE_S, PersonId, Vault
from tallystick.services.sql.batches import batched

SEARCHABLE_KINDS: Final = (*KINDS, PAYEE_RECORDS)
"""The kinds of records that have search tokens."""

_log = structlog.get_logger("tallystick.books")


@dataclass(frozen=True, slots=True)
class KeyStoreDifferences:
    """The inconsistencies between the books database and the database of its encryption keys."""

    unfinished_erasures: frozenset[PersonId]
    """Erased ids whose records or keys still exist."""
    ids_without_key: frozenset[PersonId]
    """Ids that have records but no key, and no logged erasure."""
    replaces_store: bool
    """Whether the keys were in use by another store before this one was created."""

    def alert_messages(self) -> dict[str, str]:
        """Return an alert message for each kind of difference."""
        messages = {}
        if self.unfinished_erasures:
            messages["erasures"] = (
                "The store and the key database are from different moments, or an erasure was"
                " interrupted: data of erased people is present. Run `tallystick personal-data"
                " repair`."
            )
        if self.ids_without_key:
            messages["missing keys"] = (
                f"The key database lacks {len(self.ids_without_key):,} of the keys that records in the"
                " store require. Add them from a newer backup with `tallystick books restore"
                " --keys-only`, or delete these records with `tallystick personal-data repair"
                " --discard-unreadable`."
            )
        if self.replaces_store:
            messages["new store"] = (
                "The store is new, but the key database was used by an earlier store. Its people"
                " and legal holds cannot be found. Restore that store with `tallystick books"
                " restore`, or accept the loss with `tallystick personal-data repair`."
            )
        return messages


@dataclass(frozen=True, slots=True)
class RepairResult:
    records: int
    """Deleted records."""
    keys: int
    """Destroyed keys."""
    remaining: Sequence[str]
    """Messages of the alerts that are still open."""


async def prepare_databases(books: Books) -> None:
    """Create or migrate the tables of the books database and of its encryption key database, and
    record that the two belong together.
    """

    def initialize(connection: Connection) -> None:
        initialize_books(connection, books.genesis)
        migrate(connection, books.keys)
        tables.pair_with_key_database(connection, books.keys)
        pseudonymize_plaintext_authors(connection, books.keys)
        # Another process may have saved the store secret without a sync. This write forces one.
        connection.execute(update(tables.KEYS_OF).values(name=tables.KEYS_OF.c.name))

    await books.database.write_durably(initialize)
    await asyncio.to_thread(books.keys.drop_store_secret)


async def check_keys_at_startup(books: Books) -> None:
    """Check that the books database is consistent with its encryption keys.

    Rebuild the search index of encrypted records if it is stale, and raise an alert for every other
    inconsistency.
    """
    for kind in SEARCHABLE_KINDS:
        if kind.is_stale is None:
            continue
        if await books.database.write_durably(kind.is_stale, books.keys):
            _log.warning("search tokens do not match the key database; rebuilding", kind=kind.name)
            await erasure.rebuild_search_tokens(books, [kind])
    if await asyncio.to_thread(has_unindexed_names, books.keys):
        await asyncio.to_thread(index_names, books.keys)
    for message in await _check_key_consistency(books):
        _log.warning("the store and the key database need repair", why=message)


async def _check_key_consistency(books: Books) -> list[str]:
    """Compare the books database with its encryption keys, update the operator alerts, and return
    the messages of the open alerts.

    Also remove any remains of deleted keys from the key database's files.
    """
    vault = books.keys
    messages = (await find_key_store_differences(books)).alert_messages()
    try:
        await asyncio.to_thread(vault.scrub)
    except OperationalError as error:
        messages["scrub"] = (
            f"Deleted keys may still be on disk: {error}. "
            "Then run `tallystick personal-data repair`."
        )
    await books.database.write_durably(_update_alerts, messages, unix_ms())
    return list(messages.values())


async def find_key_store_differences(books: Books) -> KeyStoreDifferences:
    """Return the inconsistencies between the books database and its encryption keys. This is safe
    while other processes write.
    """
    vault = books.keys
    # Keys are created before their records, and an erasure is logged as its key is destroyed.
    # Reading in this order therefore never reports a key as missing because of a concurrent write.
    ids_without_key = await books.database.read(_read_referenced_person_ids)
    ids_without_key -= await asyncio.to_thread(vault.filter_not_erased, ids_without_key)
    logged_erasures = set(await asyncio.to_thread(vault.read_erasure_log))
    applied_erasures = await books.database.write_durably(tables.fetch_erased_ids)
    surviving_keys = await asyncio.to_thread(vault.filter_not_erased, logged_erasures)
    replaces_query = select(STORES.c.replaces_another).where(
        STORES.c.fingerprint == vault.cipher_for_identifiers.fingerprint
    )
    replaces_store = await asyncio.to_thread(
        vault.keys.read, lambda keys: keys.scalar(replaces_query)
    )
    one_sided_erasures = logged_erasures ^ applied_erasures
    surviving_records = ids_without_key & logged_erasures
    return KeyStoreDifferences(
        frozenset(one_sided_erasures | surviving_keys | surviving_records),
        frozenset(ids_without_key - logged_erasures - applied_erasures),
        bool(replaces_store),
    )


async def repair(
    books: Books,
    kinds: Sequence[RecordKind],
    *,
    discard_unreadable: bool = False,
    wait_s: float = KEY_CACHE_S,
) -> RepairResult:
    """Finish any incomplete erasures of personal data in the books database and the key database,
    and rebuild the search index of encrypted records.

    Args:
        books: The books database and its vault.
        kinds: All kinds of records.
        discard_unreadable: Also delete the records whose keys are missing.
        wait_s: See `erasure.erase_subject`; 0 if no service is running.
    """
    vault = books.keys
    differences = await find_key_store_differences(books)
    await asyncio.to_thread(log_erasures, vault, sorted(differences.unfinished_erasures))
    logged_erasures = await asyncio.to_thread(vault.read_erasure_log)
    applied_erasures = await books.database.write_durably(tables.fetch_erased_ids)
    # Once the store has applied an erasure, records on its accounts are a returning customer's.
    marks_by_id = {
        person_id: marks
        for person_id, marks in logged_erasures.items()
        if person_id not in applied_erasures
    }
    ids_to_erase = sorted(
        differences.unfinished_erasures
        | (differences.ids_without_key if discard_unreadable else set())
    )
    record_count = 0
    for batch in batched(ids_to_erase):
        marks = tuple(mark for person_id in batch for mark in marks_by_id.get(person_id, ()))
        subjects = [DataSubject(tuple(batch), marks)]
        if marks:
            subjects.append(DataSubject(tuple(batch), ()))
        for subject in subjects:
            deleted_counts = await books.database.write_durably(
                erasure.delete_records, kinds, subject
            )
            record_count += sum(deleted_counts.values())
    key_count = 0
    if ids_to_erase:
        key_count = await erasure.destroy_keys(books, kinds, ids_to_erase, wait_s)
    else:
        await erasure.rebuild_search_tokens(books, kinds)
    await asyncio.to_thread(index_names, vault)
    accept_new_store = update(STORES).values(replaces_another=False)
    await asyncio.to_thread(
        vault.keys.write, lambda connection: connection.execute(accept_new_store)
    )
    return RepairResult(record_count, key_count, await _check_key_consistency(books))


def log_erasures(vault: Vault, ids: Sequence[PersonId]) -> None:
    """Mark these people as erased in the key database, so that the next repair deletes their
    records and keys.
    """
    cipher = vault.cipher_for_identifiers
    vault.keys.write(lambda connection: person_keys.log_erasures(connection, cipher, ids))


def _read_referenced_person_ids(connection: Connection) -> set[PersonId]:
    ids = set(connection.scalars(select(tables.LINKS.c.person).distinct()))
    for column in (CASES.c.person, ALERTS.c.person):
        ids.update(connection.scalars(select(column).where(column.is_not(None)).distinct()))
    for table in (REFERENCES, NOTES, WEBHOOKS, APPROVALS):
        for encoded_ids in connection.scalars(select(table.c.people).distinct()):
            ids.update(decode_person_ids(encoded_ids))
    return ids


def _update_alerts(connection: Connection, messages: dict[str, str], now_ms: int) -> None:
    for subject, message in list_open_alerts_of_kind(
        connection, BooksAlertKind.PEOPLE_KEYS
    ).items():
        if messages.get(subject) != message:
            resolve_alert(connection, BooksAlertKind.PEOPLE_KEYS, subject, now_ms)
    if messages:
        generation = read_generation_state(connection)
        height = 0 if generation is None else generation.height
        for subject, message in messages.items():
            raise_alert(connection, BooksAlertKind.PEOPLE_KEYS, subject, height, message, now_ms)
