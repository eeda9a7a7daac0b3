"""Opens a node's database for maintenance, in a folder that the caller has already locked.

Databases created next to an encrypted ledger are also encrypted. A replacement ledger uses the
node's key and a new keyring, and a temporary database uses a key that is never stored.
"""

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.storage.encrypted_store import EncryptedStore
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.node.storage.key_encryption_key import KEY_BYTES, InMemoryKey, KeyEncryptionKey
from tallystick.node.storage.keyring import KEYRING_FILES, Keyring, has_keyring
from tallystick.node.storage.leveldb import LevelStore, has_database_files
from tallystick.node.storage.store_factory import NodeStore, create_encrypted_store

DATABASE_ENTRIES: Final = (*KEYRING_FILES, "ledger")
"""The entries of a database, in the order in which they are moved into place: the rows last."""

SCRATCH_DIR_NAME = "scratch"
"""Name of the directory next to a ledger that holds a command's temporary files. It is deleted
afterwards.
"""
NEW_LEDGER_BUFFER_BYTES: Final = 8 * 1024 * 1024
"""The memtable of a replacement ledger. A node's would grow to twice 48 MB."""
JOB_BUFFER_BYTES: Final = 4 * 1024 * 1024
"""The memtable of any other database that a job opens, about 20,000 ids."""
JOB_FILTER_BYTES: Final = 2 * 1024 * 1024
"""The id filter of a database in which blocks are executed. Small, as signatures dominate."""

Keys = Sequence[KeyEncryptionKey]


def open_ledger(folder: Path, keys: Keys, lock: FolderLock) -> NodeStore:
    """Open the existing database in `folder`. Raises `OperationalError` if it is missing or cannot
    be opened with `keys`.
    """
    if has_keyring(folder) and not keys:
        raise OperationalError(
            f"the data in {folder} is encrypted: use --config to specify the node "
            "configuration whose [storage] section has the key, or --key if the command has it"
        )
    if keys and not has_keyring(folder) and has_database_files(folder):
        raise OperationalError(
            f"a key is set in [storage], but the data in {folder} is not encrypted or its "
            "keyring is missing"
        )
    base_store = LevelStore(folder, JOB_BUFFER_BYTES, create=False, held=lock)
    if not keys:
        return base_store
    return _wrap_encrypted(base_store, lambda: Keyring.open(folder, keys))


def open_or_create_store(folder: Path, keys: Keys) -> NodeStore:
    """Open or create the database in `folder`. The first of `keys`, if any, encrypts a new one."""
    base_store = LevelStore(
        folder, NEW_LEDGER_BUFFER_BYTES, filtered_table=schema.TAKEN, filter_bytes=JOB_FILTER_BYTES
    )
    return add_encryption(base_store, folder, keys)


def add_encryption(base_store: LevelStore, folder: Path, keys: Keys) -> NodeStore:
    """Encrypt a database with the keyring in `folder`, unless `keys` is empty."""
    if not keys:
        return base_store
    return _wrap_encrypted(base_store, lambda: _open_or_create_keyring(folder, keys))


def create_scratch_store(folder: Path, write_buffer_bytes: int = JOB_BUFFER_BYTES) -> NodeStore:
    """Create an empty temporary database, encrypted with a key that is lost when the process
    exits. Its writes are therefore not synced.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    base_store = LevelStore(
        folder,
        write_buffer_bytes,
        filtered_table=schema.TAKEN,
        filter_bytes=JOB_FILTER_BYTES,
        durable=False,
    )
    key = InMemoryKey(os.urandom(KEY_BYTES), "this process")
    return _wrap_encrypted(base_store, lambda: _open_or_create_keyring(folder, [key]))


@contextmanager
def clear_scratch_folder(data_folder: Path) -> Iterator[Path]:
    """Yield the unused path for temporary databases in a locked folder, and delete it on exit."""
    folder = data_folder / SCRATCH_DIR_NAME
    shutil.rmtree(folder, ignore_errors=True)  # left over from a killed run
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _open_or_create_keyring(folder: Path, keys: Keys) -> Keyring:
    return Keyring.open(folder, keys) if has_keyring(folder) else Keyring.create(folder, keys[0])


def _wrap_encrypted(base_store: LevelStore, open_keyring: Callable[[], Keyring]) -> EncryptedStore:
    try:
        return create_encrypted_store(base_store, open_keyring())
    except BaseException:
        with suppress(OperationalError):
            base_store.close()
        raise
