"""Opens a node's database for maintenance, in a folder that the caller has already locked.

Databases created next to an encrypted ledger are also encrypted. A replacement ledger uses the
node's key and a new keyring, and a temporary database uses a key that is never stored.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.folder_lock import FolderLock
from tallystick.node.storage.key_encryption_key import KEY_BYTES, KeyEncryption, KeyInMemory
from tallystick.node.storage.keyring import FILES, Keyring, is_sealed
from tallystick.node.storage.leveldb import WRITE_BUFFER_BYTES, LevelStore
from tallystick.node.storage.store_factory import NodeStore, sealed_store

MOVED: Final = (*FILES, "ledger")
"""The entries that make up a database, in the order in which they are moved into place, with the
rows last.
"""

Keys = Sequence[KeyEncryption]


def open_ledger(folder: Path, keys: Keys, held: FolderLock) -> NodeStore:
    """Open the existing database in `folder`. Raises `OperationalError` if it is missing or cannot
    be opened with `keys`.
    """
    if is_sealed(folder) and not keys:
        raise OperationalError(
            f"the data in {folder} is encrypted: use --config to specify the node "
            "configuration whose [storage] section has the key"
        )
    if keys and not is_sealed(folder):
        raise OperationalError(
            f"a key is set in [storage], but the data in {folder} is not encrypted or its "
            "keyring is missing"
        )
    below = LevelStore(folder, create=False, held=held)
    if not keys:
        return below
    return _sealed(below, lambda: Keyring.open(folder, keys))


def open_new(folder: Path, keys: Keys) -> NodeStore:
    """Open or create the database in `folder`. A new database is encrypted with the first of
    `keys`, if any.
    """
    below = LevelStore(folder)
    if not keys:
        return below
    return _sealed(below, lambda: _keyring_in(folder, keys))


def scratch_in(folder: Path, write_buffer_bytes: int = WRITE_BUFFER_BYTES) -> NodeStore:
    """Create an empty temporary database, encrypted with a key that is lost when the process
    exits. Its writes are therefore not synced.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    below = LevelStore(folder, write_buffer_bytes, durable=False)
    key = KeyInMemory(os.urandom(KEY_BYTES), "this process")
    return _sealed(below, lambda: _keyring_in(folder, [key]))


def _keyring_in(folder: Path, keys: Keys) -> Keyring:
    return Keyring.open(folder, keys) if is_sealed(folder) else Keyring.create(folder, keys[0])


def _sealed(below: LevelStore, ring: Callable[[], Keyring]) -> SealedStore:
    try:
        return sealed_store(below, ring())
    except BaseException:
        with suppress(OperationalError):
            below.close()
        raise
