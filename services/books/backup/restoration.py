"""Restores the books database and its encryption keys from a backup. Personal data that was erased
after the backup is erased again.

1. Verify the backup, and check that no service is running.
2. Merge the backup's keys into the key database, and log every known erasure there.
3. Replace the books database (the store), keeping newer lists and hits
   (`compliance.restores.screening_state`).
4. Repair: carry out the logged erasures in the restored store, and rebuild stale search tokens.

If other tools have restored both databases, there is no backup to read, and nothing is replaced.

Each step can be repeated. After a crash before the end of step 4, the books service refuses to
start or raises an alert, and running the restore again completes it.
"""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from sqlalchemy import Connection, inspect, select

from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.services.books.backup import key_reconciliation
from tallystick.services.books.backup.creation import read_database_identity
from tallystick.services.books.backup.key_reconciliation import RepairResult
from tallystick.services.books.backup.manifest import (
    STORE_FILES,
    Manifest,
    read_manifest,
    verify_checksum,
)
from tallystick.services.books.backup.sqlite_store import inherit_owner
from tallystick.services.books.backup.stores import BackupStore, open_backup_store
from tallystick.services.compliance.restores.screening_state import (
    PreservedScreening,
    ScreeningState,
    merge_screening_state,
    read_lists_and_hits,
)
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.user_data import NOTES, REFERENCES, WEBHOOKS
from tallystick.services.personal_data.key_database import KeyDatabase, SqliteKeyDatabase
from tallystick.services.personal_data.key_merge import merge_backup, open_key_backup
from tallystick.services.personal_data.key_upgrade import is_paired_with
from tallystick.services.personal_data.record_kinds import RecordKind
from tallystick.services.personal_data.tables import ERASED, LINKS, PAIRS
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import VALUES_PER_QUERY_MAX
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import delete_leases
from tallystick.services.sql.row_spool import SpoolError


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The backup to restore, and the restore options."""

    folder: Path | None
    """None if other tools have restored the databases."""
    keys_file: Path | None = None
    """A key backup to use instead of the one in the manifest. It may be more recent."""
    erased: Collection[PersonId] = ()
    """Additional person ids to erase, taken from erasure certificates."""
    keys_only: bool = False
    """Restore only the keys, and keep the current store."""


@dataclass(frozen=True, slots=True)
class RestoreResult:
    repaired: RepairResult
    previous_store: Path | None
    """Where the replaced SQLite file was kept."""
    were_keys_lost: bool
    """Whether this attempt found no key database of the backup's store."""
    screening: PreservedScreening
    last_block_ms: int
    """The time of the restored store's last block. The bank's own records end about then."""


async def restore(
    url: str, vault: Vault, genesis: Genesis, kinds: Sequence[RecordKind], source: RestoreSource
) -> RestoreResult:
    """Restore the books database and its encryption keys from a backup.

    `url` locates the books database, and `vault` holds the key database.

    Raises:
        OperationalError, OSError: The backup does not fit, a service is running, or a step failed.
    """
    store = open_backup_store(url)
    current_screening, previous_store, were_keys_lost = ScreeningState(), None, False
    if (folder := source.folder) is None:
        await asyncio.to_thread(_adopt_databases, store, vault, genesis, source.erased)
    else:
        manifest = read_manifest(folder)
        if manifest.network != genesis_hash(genesis).hex():
            raise OperationalError(f"{folder} is a backup from a different network")
        if not source.keys_only:
            current_screening = await asyncio.to_thread(_read_current_screening, store, manifest)
        previous_store, were_keys_lost = await asyncio.to_thread(
            _restore_files, store, vault, folder, manifest, source
        )
    books = Books(open_database(url), genesis, vault=vault)
    try:
        await books.database.write_durably(delete_leases)
        await key_reconciliation.prepare_databases(books)
        screening = await books.database.write_durably(
            merge_screening_state, vault, current_screening
        )
        repaired = await key_reconciliation.repair(books, kinds, is_restore=True)
        last_block_ms = genesis.created_ms
        with suppress(Refused):  # the books have no block yet, or must rebuild their tables
            last_block_ms = await books.run_query(lambda snapshot: snapshot.as_of.time_ms)
        return RestoreResult(repaired, previous_store, were_keys_lost, screening, last_block_ms)
    finally:
        await books.database.close()


def _adopt_databases(
    store: BackupStore, vault: Vault, genesis: Genesis, erased: Collection[PersonId]
) -> None:
    """Check the databases that other tools have restored, and log the erasures of `erased`."""
    with store.require_offline():
        network, secret = store.try_read(read_database_identity) or (None, None)
        if network != genesis_hash(genesis):
            raise OperationalError(
                "the books database is missing, damaged or from a different network; restore it "
                "with its own tools first, or name a backup"
            )
        if secret is not None:
            vault.initialize(secret)
            key_reconciliation.log_erasures(vault, list(erased))


def _read_current_screening(store: BackupStore, manifest: Manifest) -> ScreeningState:
    """Return what the current store screens, or nothing if it is lost or of another network."""
    try:
        network, _ = store.try_read(read_database_identity) or (None, None)
        if network is not None and network.hex() == manifest.network:
            return store.try_read(read_lists_and_hits) or ScreeningState()
    except OperationalError:
        pass  # damage must not prevent the restore that repairs it
    except SpoolError as error:
        raise OperationalError(f"{error}; set TMPDIR to a folder with more free space") from None
    return ScreeningState()


def _restore_files(
    store: BackupStore, vault: Vault, folder: Path, manifest: Manifest, source: RestoreSource
) -> tuple[Path | None, bool]:
    """Restore the keys and then the store. Return where the previous store was moved, if anywhere,
    and whether the key database was lost.
    """
    secret = manifest.store_secret
    store_file = folder / STORE_FILES[manifest.engine]
    if not source.keys_only:
        if manifest.store_sha256 is None:
            raise OperationalError(
                f"{folder} was made with --no-store; restore the books database with its "
                "own tools, and then pass --keys-only"
            )
        if manifest.engine != store.engine:
            raise OperationalError(
                f"cannot restore a {manifest.engine} backup: the `database` setting specifies "
                f"a {store.engine} database"
            )
        verify_checksum(store_file, manifest.store_sha256)
    with ExitStack() as stack:
        keys_file = find_keys_file(folder, manifest, source.keys_file)
        key_backup = None
        if secret is not None and keys_file is not None:
            key_backup = stack.enter_context(open_key_backup(keys_file, secret))
        stack.enter_context(store.require_offline())
        has_keys = vault.keys.exists()
        if has_keys:
            _require_intact_key_database(vault.keys)
        is_paired = has_keys and vault.keys.read(lambda keys: is_paired_with(keys, secret))
        is_same_store = _check_current_store(store, secret, source)
        if secret is not None:
            if key_backup is not None:
                _merge_keys(vault, key_backup, has_keys)
            elif not is_paired:
                raise OperationalError(
                    "the keys that decrypt personal data are missing: there is no matching "
                    f"key database, and the backup's key file {manifest.keys_file} was not "
                    "found. Pass that key backup, or any later one, with --keys"
                )
            vault.initialize(secret)
            key_reconciliation.log_erasures(vault, list(source.erased))
            if is_same_store:
                store.try_read(partial(_copy_erasure_log, vault))
        previous_store = None if source.keys_only else store.replace(store_file)
        return previous_store, secret is not None and not is_paired


def find_keys_file(folder: Path, manifest: Manifest, replacement: Path | None) -> Path | None:
    """Return the path of the backup's encryption key file, or None if there is none.

    A missing file is normal, because old key backups must be deleted.
    """
    if replacement is not None:
        replacement.stat()
        return replacement
    if manifest.keys_file is None or not path_exists(path := folder / manifest.keys_file):
        return None
    verify_checksum(path, manifest.keys_sha256)
    return path


def _check_current_store(store: BackupStore, secret: bytes | None, source: RestoreSource) -> bool:
    """Return whether the backup was made from the database that is about to be replaced. Raise
    `OperationalError` if another one must not be replaced.
    """
    _, current_secret = store.try_read(read_database_identity) or (None, None)
    if current_secret is not None and current_secret == secret:
        return True
    if source.keys_only:
        raise OperationalError(
            "restoring only the keys requires the books database that the backup was made from, "
            "but the configured database is missing or is a different one"
        )
    if current_secret is not None and store.try_read(_has_personal_records):
        raise OperationalError(
            "the configured books database is not the one that the backup was made from, and "
            "restoring would overwrite its records. Check --config, or move that database "
            "away first"
        )
    return False


def _copy_erasure_log(vault: Vault, connection: Connection) -> None:
    """Log the store's erasures in the key database."""
    if inspect(connection).has_table(ERASED.name):
        query = select(ERASED.c.person).execution_options(yield_per=VALUES_PER_QUERY_MAX)
        for ids in connection.scalars(query).partitions():
            key_reconciliation.log_erasures(vault, ids)


def _has_personal_records(connection: Connection) -> bool:
    # The store may lack this release's tables and columns.
    names = inspect(connection).get_table_names()
    tables = [item for item in (LINKS, PAIRS, REFERENCES, NOTES, WEBHOOKS) if item.name in names]
    return any(connection.scalar(select(1).select_from(table).limit(1)) for table in tables)


def _require_intact_key_database(keys: KeyDatabase) -> None:
    if isinstance(keys, SqliteKeyDatabase) and not keys.is_intact():
        raise OperationalError(
            f"the key database {keys.where} is corrupt. Move it away, run the restore again, and"
            " then delete it"
        )


def _merge_keys(vault: Vault, backup: Connection, has_keys: bool) -> None:
    keys = vault.keys
    if isinstance(keys, SqliteKeyDatabase) and not has_keys:
        keys.path.with_name(keys.path.name + "-journal").unlink(missing_ok=True)
        keys.path.touch(0o600)
        inherit_owner(keys.path, keys.path.parent)
    merge_backup(keys, backup)
