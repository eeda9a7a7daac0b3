"""Opens a node's store from its data folder, encrypted if a key is configured and unencrypted
otherwise.

Opening fails if the folder does not match the configuration in either direction. This module also
encrypts an existing database while the node is stopped.
"""

import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import sync_folder
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.node.storage.key_encryption_key import KeyEncryption
from tallystick.node.storage.keyring import FILES, Keyring, is_sealed
from tallystick.node.storage.leveldb import LevelStore, has_rows
from tallystick.node.storage.write_overlay import Pairs

HEIGHT_TABLES: Final = frozenset((schema.BLOCK, schema.LINK, schema.EPOCH, schema.CHECKPOINT))
"""Tables whose keys, such as block heights, are not hashed because they are read in order. An
attacker with the disk learns only the number of blocks, epochs and checkpoints.
"""

DRAFT: Final = "sealing"
"""Folder for the encrypted copy while it is being written. A retry deletes it."""
DONE: Final = "sealed"
"""Folder for the completed encrypted copy. A retry only moves it into place."""
COPIED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes copied per write when encrypting an existing database."""

NodeStore = LevelStore | SealedStore


def open_store(folder: Path, keys: Sequence[KeyEncryption], seal_hint: str = "") -> NodeStore:
    """Open or create the store in `folder`.

    `keys` are the candidate key-encryption keys, and are empty for an unencrypted store. A new
    store is encrypted with the first one. `seal_hint` is the command that error messages suggest
    for encrypting an existing database.
    """
    sealed = is_sealed(folder)
    if (folder / DONE).exists():
        raise OperationalError(
            f"encryption of the data in {folder} has not finished: run {seal_hint} again"
        )
    if not keys:
        if sealed:
            raise OperationalError(
                f"the data in {folder} is encrypted, but no key is configured: set key in [storage]"
            )
        return LevelStore(folder, mostly_absent=schema.TAKEN)
    if not sealed:
        if _is_plain(folder):
            raise OperationalError(
                f"a key is set in [storage], but the data in {folder} is not encrypted or its "
                f"keyring is missing. To encrypt it, run {seal_hint}. If it was already "
                f"encrypted, restore {' or '.join(FILES)}."
            )
        lock = FolderLock(folder)
        try:
            Keyring.create(folder, keys[0])
        finally:
            lock.release()
    below = LevelStore(folder, mostly_absent=schema.TAKEN)
    try:
        return sealed_store(below, Keyring.open(folder, keys))
    except BaseException:
        below.close()
        raise


def sealed_store(below: LevelStore, ring: Keyring) -> SealedStore:
    """Wrap a database in an encrypted store. All encrypted ledgers are opened through this
    function, so that their accounts table is always held in memory.
    """
    return SealedStore(below, ring, HEIGHT_TABLES, resident=schema.ACCOUNT)


def seal_plain(
    folder: Path, key: KeyEncryption, told: Callable[[int], None] = lambda rows: None
) -> int:
    """Encrypt the unencrypted database in `folder` and return the number of rows.

    No process may have the database open. `told` is a progress callback that receives the row count
    so far. A crash leaves either the original database or the complete encrypted one; call this
    again to finish. The unencrypted files are deleted but not securely erased.
    """
    lock = FolderLock(folder)
    try:
        rows = 0
        if not (folder / DONE).exists():
            if is_sealed(folder):
                raise OperationalError(f"the data in {folder} is already encrypted")
            if not _is_plain(folder):
                raise OperationalError(
                    f"there is no database in {folder} to encrypt; a new database is encrypted "
                    "when it is created"
                )
            shutil.rmtree(folder / DRAFT, ignore_errors=True)
        else:
            _put_in_place(folder)
            return rows
    finally:
        lock.release()
    rows = _copy(folder, key, told)
    lock = FolderLock(folder)
    try:
        (folder / DRAFT).rename(folder / DONE)
        sync_folder(folder)
        _put_in_place(folder)
    finally:
        lock.release()
    return rows


def _copy(folder: Path, key: KeyEncryption, told: Callable[[int], None]) -> int:
    """Copy all rows of the unencrypted database into a new encrypted one in a temporary subfolder.
    Verify the copy and return the number of rows.
    """
    plain = LevelStore(folder)
    try:
        draft = folder / DRAFT
        draft.mkdir(mode=0o700)
        ring = Keyring.create(draft, key)
        copy = sealed_store(LevelStore(draft), ring)
        try:
            rows, size = 0, 0
            batch: dict[bytes, bytes | None] = {}
            for name, value in plain.scan(b""):
                batch[name] = value
                rows, size = rows + 1, size + len(name) + len(value)
                if size >= COPIED_BYTES_MAX:
                    _write(copy, batch)
                    batch, size = {}, 0
                    told(rows)
            _write(copy, batch)
            told(rows)
            if copy.verify() != rows:
                raise OperationalError(
                    f"the encrypted copy in {draft} does not match {folder}; nothing was changed"
                )
            return rows
        finally:
            copy.close()
    finally:
        plain.close()


def _write(store: SealedStore, batch: Pairs) -> None:
    if batch:
        store.write([batch])


def _put_in_place(folder: Path) -> None:
    """Replace the unencrypted database with the encrypted copy. Safe to repeat after a crash at any
    step.
    """
    done = folder / DONE
    if (done / "ledger").exists():
        shutil.rmtree(folder / "ledger", ignore_errors=True)
        (done / "ledger").rename(folder / "ledger")
    for name in FILES:
        if (done / name).exists():
            (done / name).replace(folder / name)
    sync_folder(folder)
    shutil.rmtree(done)
    sync_folder(folder)


def _is_plain(folder: Path) -> bool:
    """Return whether the folder contains a LevelDB database. Callers have already checked that
    there is no keyring, so it is unencrypted.
    """
    return has_rows(folder / "ledger")
