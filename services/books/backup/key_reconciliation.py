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

The books service checks a sample at startup and when the key server changes, and everything each
night. It deletes nothing. Missing keys count as a restore, and no payment is clear until they are
restored or their records are discarded.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.background_pace import BackgroundPace
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.books.backup.key_comparison import find_key_store_differences
from tallystick.services.books.people import erasure, purge
from tallystick.services.books.people.authorship import pseudonymize_plaintext_authors
from tallystick.services.books.people.personal_records import KINDS
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    list_open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.compliance.restores.account_stops import report_unreadable_stops
from tallystick.services.compliance.restores.lost_keys import count_controls, preserve_controls
from tallystick.services.compliance.restores.reopening import lock_decisions, reopen_decisions
from tallystick.services.compliance.screening.lists import MISSING_KEYS, has_missing_keys
from tallystick.services.database.generations.table_generations import (
    initialize_books,
    read_generation_state,
)
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data import person_keys, tables
from tallystick.services.personal_data.key_database import PostgresKeyDatabase
from tallystick.services.personal_data.name_index import index_names
from tallystick.services.personal_data.payee_records import PAYEE_RECORDS
from tallystick.services.personal_data.record_kinds import DataSubject, RecordKind
from tallystick.services.personal_data.tombstones import add_tombstones
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched, find_present
from tallystick.services.sql.server_identity import read_server_identity

SEARCHABLE_KINDS: Final = (*KINDS, PAYEE_RECORDS)
"""The books service's own kinds of records that have search tokens."""
JOB_ALERT: Final = "nightly job"
"""The subject of the alert that the nightly job has failed."""
KEY_SERVER_POLL_S: Final = 1.0

_log = structlog.get_logger("tallystick.books")


@dataclass(frozen=True, slots=True)
class RepairResult:
    records: int
    """Deleted records."""
    keys: int
    """Destroyed keys."""
    remaining: Sequence[str]
    """Messages of the alerts that are still open."""


@dataclass(frozen=True, slots=True)
class UnreadableRecords:
    """What depends on the missing keys. The counts are by display name, and none is zero."""

    ids: Sequence[PersonId]
    records: Mapping[str, int]
    controls: Mapping[str, int]


async def prepare_databases(books: Books) -> None:
    """Create or migrate the tables of the books database and of its encryption key database, and
    record that the two belong together.
    """

    def initialize(connection: Connection) -> None:
        initialize_books(connection, books.genesis)
        migrate(connection, books.keys)
        tables.pair_with_key_database(connection, books.keys)
        pseudonymize_plaintext_authors(connection, books.keys)
        tables.rewrite_store_secret(connection)

    await books.database.write_durably(initialize)
    await asyncio.to_thread(books.keys.drop_store_secret)


async def check_keys_at_startup(books: Books) -> None:
    """Check on a sample that the books database is consistent with its encryption keys.

    Rebuild the books' own search tokens if they are stale, and raise an alert for every other
    inconsistency.
    """
    for kind in await books.database.write(_list_stale_kinds, books.keys, SEARCHABLE_KINDS):
        _log.warning("search tokens do not match the key database; rebuilding", kind=kind.name)
        await purge.rebuild_search_tokens(books, kind)
    for message in await check_key_consistency(books, is_quick=True):
        _log.warning("the store and the key database need repair", why=message)


async def watch_key_server(books: Books) -> None:
    """Compare the keys again whenever their PostgreSQL server has restarted or failed over, since
    it may then have lost some. Run until cancelled.
    """
    keys, checked_server = books.keys.keys, None
    while isinstance(keys, PostgresKeyDatabase):
        with suppress(OperationalError):  # the service's other tasks report it
            server = await asyncio.to_thread(keys.read, read_server_identity)
            if checked_server not in (None, server):
                await books.database.write_durably(report_unreadable_stops, books.keys, unix_ms())
                await check_key_consistency(books, is_quick=True)
            checked_server = server
        await asyncio.sleep(KEY_SERVER_POLL_S)


def _list_stale_kinds(
    connection: Connection, vault: Vault, kinds: Sequence[RecordKind]
) -> list[RecordKind]:
    return [kind for kind in kinds if kind.is_stale and kind.is_stale(connection, vault)]


async def check_key_consistency(
    books: Books, *, is_quick: bool = False, pace: BackgroundPace | None = None
) -> list[str]:
    """Compare the books database with its encryption keys, update the operator alerts, and return
    their messages.

    Also remove any remains of deleted keys from the files of a small key database.
    """
    differences = await find_key_store_differences(books, is_quick=is_quick, pace=pace)
    messages = differences.alert_messages()
    await books.database.write_durably(purge.record_current_secrets, books.keys)
    if await books.database.write(purge.has_lost_secret, books.keys):
        messages["search index"] = (
            "The store was indexed with a search secret that the key database does not have. Run"
            " `tallystick personal-data repair`."
        )
    try:
        await purge.scrub_unless_deferred(books)
    except OperationalError as error:
        messages["scrub"] = (
            f"Deleted keys may still be on disk: {error}. "
            "Then run `tallystick personal-data repair`."
        )
    await books.database.write_durably(
        _update_alerts, books.keys, messages, differences.is_complete
    )
    return list(messages.values())


async def repair(
    books: Books,
    kinds: Sequence[RecordKind],
    *,
    discarded_ids: Collection[PersonId] = (),
    is_restore: bool = False,
) -> RepairResult:
    """Finish any incomplete erasures of personal data in the books database and the key database,
    and rebuild the search index of encrypted records if it is stale.

    Args:
        books: The books database and its vault.
        kinds: All kinds of records.
        discarded_ids: Also delete the records of these ids, if their keys are still missing.
        is_restore: The services are waiting. Trust the store's record of its search secrets, and
            leave names for the books service to index.
    """
    vault, database = books.keys, books.database
    differences = await find_key_store_differences(books)
    await asyncio.to_thread(log_erasures, vault, sorted(differences.unfinished_erasures))
    now_ms, record_count, key_count = unix_ms(), 0, 0
    if differences.ids_without_key:
        await database.write_durably(report_unreadable_stops, vault, now_ms)
    for batch in batched(sorted(differences.unfinished_erasures)):
        record_count += await database.write_durably(_repeat_erasures, vault, kinds, batch)
        key_count += await erasure.destroy_keys(books, kinds, batch)
    for batch in batched(sorted(differences.ids_without_key.intersection(discarded_ids))):
        record_count += await database.write_durably(_discard_records, books, kinds, batch, now_ms)
        key_count += await erasure.destroy_keys(books, kinds, batch)
    has_lost_secret = await database.write(purge.has_lost_secret, vault)
    sampled_kinds = SEARCHABLE_KINDS if is_restore and has_lost_secret is not None else kinds
    if has_lost_secret or bool(await database.write(_list_stale_kinds, vault, sampled_kinds)):
        await purge.rebuild_search_index(books, kinds)
    if not is_restore:
        await index_names(vault)
    await asyncio.to_thread(vault.accept_new_store)
    was_consistent = not differences.alert_messages()
    if was_consistent:
        await database.write_durably(_update_alerts, vault, {}, is_complete=True)
    remaining = await check_key_consistency(books, is_quick=was_consistent)
    return RepairResult(record_count, key_count, remaining)


async def preview_discard(books: Books, kinds: Sequence[RecordKind]) -> UnreadableRecords:
    """Return what a repair would delete with the ids whose keys are missing. Change nothing."""
    ids = sorted((await find_key_store_differences(books)).ids_without_key)

    def count_records(connection: Connection) -> UnreadableRecords:
        erasure.lock_protections(connection)
        controls, records = count_controls(connection, ids), Counter[str]()
        with connection.begin_nested() as trial:
            for batch in batched(ids):
                subject = DataSubject(tuple(batch), ())
                records.update({kind.name: kind.erase(connection, subject) for kind in kinds})
            trial.rollback()
        return UnreadableRecords(ids, +records, +Counter(controls))

    return await books.database.write(count_records)


def _discard_records(
    connection: Connection,
    books: Books,
    kinds: Sequence[RecordKind],
    ids: Sequence[PersonId],
    now_ms: int,
) -> int:
    erasure.lock_protections(connection)
    with preserve_controls(books.open_snapshot(connection), books.keys, ids, now_ms):
        return _repeat_erasures(connection, books.keys, kinds, ids)


def _repeat_erasures(
    connection: Connection, vault: Vault, kinds: Sequence[RecordKind], ids: Sequence[PersonId]
) -> int:
    """Delete the records of a batch of ids, and return their number."""
    erasure.lock_protections(connection)
    # Once the store has applied an erasure, records on its accounts are a returning customer's.
    unapplied_ids = set(ids) - find_present(connection, tables.ERASED.c.person, ids)
    logged_marks = vault.read_erasure_log(unapplied_ids).values()
    marks = tuple(mark for group in logged_marks for mark in group)
    subjects = [DataSubject(tuple(ids), marks)]
    tombstones = erasure.collect_tombstones(connection, vault, kinds, subjects[0])
    add_tombstones(connection, vault, tombstones)
    if marks:
        subjects.append(DataSubject(tuple(ids), ()))
    counts = (erasure.delete_records(connection, kinds, subject) for subject in subjects)
    return sum(count for by_kind in counts for count in by_kind.values())


def log_erasures(vault: Vault, ids: Sequence[PersonId]) -> None:
    """Mark these people as erased in the key database, so that the next repair deletes their
    records and keys.
    """
    cipher = vault.cipher_for_identifiers
    vault.keys.write(lambda connection: person_keys.log_erasures(connection, cipher, ids))


def _update_alerts(
    connection: Connection, vault: Vault, messages: dict[str, str], is_complete: bool
) -> None:
    """Raise these alerts. Only a complete comparison resolves the others."""
    if MISSING_KEYS in messages:
        lock_decisions(connection)
        if not has_missing_keys(connection):
            reopen_decisions(connection, vault, unix_ms())
    open_alerts = list_open_alerts_of_kind(connection, BooksAlertKind.PEOPLE_KEYS)
    if is_complete:
        subjects = {*open_alerts, *messages} - {JOB_ALERT}
    else:
        subjects = messages.keys() - open_alerts.keys()
    for subject in subjects:
        set_alert(connection, subject, messages.get(subject))


def set_alert(connection: Connection, subject: str, message: str | None) -> None:
    """Raise or replace one alert about personal data, or resolve it if there is no message."""
    kind, now_ms = BooksAlertKind.PEOPLE_KEYS, unix_ms()
    if list_open_alerts_of_kind(connection, kind).get(subject, message) != message:
        resolve_alert(connection, kind, subject, now_ms)
    if message is not None:
        generation = read_generation_state(connection)
        height = 0 if generation is None else generation.height
        raise_alert(connection, kind, subject, height, message, now_ms)
