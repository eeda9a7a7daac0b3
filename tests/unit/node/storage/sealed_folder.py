"""Helpers for encrypted data directories: three test keys, and access to the raw ciphertext."""

from pathlib import Path

from tallystick.node.storage.encrypted_store import EncryptedStore
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.store_factory import open_store

OLD = InMemoryKey(bytes(range(32)), "the old key")
NEW = InMemoryKey(bytes(range(1, 33)), "the new key")
OTHER = InMemoryKey(bytes(range(2, 34)), "another key")


def opened(folder: Path, *keys: InMemoryKey) -> EncryptedStore:
    store = open_store(folder, keys or (OLD,))
    assert isinstance(store, EncryptedStore)
    return store


def read_raw_rows(folder: Path) -> dict[bytes, bytes]:
    """Return the rows as stored on disk, without decrypting them."""
    raw_store = LevelStore(folder)
    try:
        return dict(raw_store.scan(b""))
    finally:
        raw_store.close()
