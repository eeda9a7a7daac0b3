"""Encrypted implementation of `node.core.ports.Store` on top of a `LevelStore`, which never sees
plaintext.

Rows are staged in memory as plaintext and encrypted on the writer thread, so reading in-flight rows
has no extra cost. After a key rotation, each of the node's writes also re-encrypts a limited number
of rows in the same atomic batch, so no second writer or lock is needed. A crash leaves a readable
mix of rows under old and new keys, and the next start skips the rows that are done.

See `keyring` for keys, `row_encryption` for the ciphers and `resident_table` for the in-memory
table.
"""

import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import chain
from typing import Final, Protocol

from tallystick.common.errors import require_present
from tallystick.node.storage.key_encryption_key import KeyEncryptionKey
from tallystick.node.storage.keyring import Keyring
from tallystick.node.storage.resident_table import (
    INTERNAL_TABLES,
    JOURNAL,
    ResidentTable,
    chunk_rows,
)
from tallystick.node.storage.row_encryption import (
    ROWS_PER_KEY_MAX,
    RowDecryptor,
    RowEncryptor,
    RowKeyHasher,
    build_decryption_error,
    parse_data_key_number,
)
from tallystick.node.storage.write_overlay import (
    Pairs,
    StagingStore,
    flatten_batches,
    merge_staged_rows,
)

REWRITTEN_ROWS_MAX: Final = 256
"""Maximum rows re-encrypted per write. Takes about 1 ms, so blocks are barely delayed."""
REWRITTEN_BYTES_MAX: Final = 1024 * 1024
"""Maximum bytes re-encrypted per write. The last row may exceed the limit."""
SCANNED_ROWS_MAX: Final = 4_096
"""Maximum rows scanned per write when searching for rows to re-encrypt."""

_UNKNOWN: Final = object()


class BackingStore(Protocol):
    """Interface of the underlying database that stores the encrypted rows."""

    def get(self, key: bytes) -> bytes | None: ...
    def find_missing_keys(self, keys: Collection[bytes]) -> set[bytes]: ...
    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def scan_after(self, key: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def export(
        self, tables: Sequence[bytes], chunk_bytes: int
    ) -> Iterator[list[tuple[bytes, bytes]]]: ...
    def write(self, batches: Sequence[Pairs]) -> None: ...
    def close(self) -> None: ...


class EncryptedStore(StagingStore):
    """A key-value store that encrypts every row before writing it to the database.

    Call `stage`, `release` and all reads on the event loop thread, `write` on the writer thread,
    and `rekey` on any thread.
    """

    def __init__(
        self,
        backing: BackingStore,
        keyring: Keyring,
        height_tables: frozenset[bytes],
        rows_per_key_max: int = ROWS_PER_KEY_MAX,
        *,
        resident: bytes | None = None,
    ) -> None:
        """Add encryption on top of an open database. Closing this store also closes that database.

        See `row_encryption.RowKeyHasher` for `height_tables`. `resident` is the prefix of the table
        held in memory.
        """
        self._backing = backing
        self._keyring = keyring
        super().__init__()
        self._resident_prefix = resident
        self._table: ResidentTable | None = None
        """The in-memory table. It is loaded lazily, so that a ledger with damaged accounts can
        still be opened, inspected and repaired.
        """
        self._table_lock = threading.Lock()
        """Held while the table in memory differs from the disk."""
        self._key_hasher = RowKeyHasher(keyring.name_key, height_tables | {JOURNAL})
        self._decryptor = RowDecryptor(keyring.data_keys)
        self._encryptor = RowEncryptor(self._key_hasher, self._create_data_key, rows_per_key_max)
        self._scan_retire_below = 0
        """The value of `retire_below` for which the current re-encryption scan started."""
        self._cursor = b""
        """The hashed key of the last row that the re-encryption scan visited."""
        self._rewritten_count = 0
        """Number of rows re-encrypted since startup."""

    # Store interface

    def get(self, key: bytes) -> bytes | None:
        value = self._overlay.find(key, _UNKNOWN)
        if value is not _UNKNOWN:
            return value  # type: ignore[return-value]  # the overlay holds bytes or None
        if key[:1] == self._resident_prefix:
            table = self._table or self._load_resident_table()
            if table.owns_key(key):
                return table.get(key)
        hashed_key = self._key_hasher.to_stored_key(key)
        row = self._backing.get(hashed_key)
        if row is None:
            return None
        stored_key, plaintext = self._decryptor.decrypt_row(hashed_key, row)
        if stored_key != key:
            raise build_decryption_error(
                hashed_key,
                "the decrypted row contains a different row key than the one it is stored under",
            )
        return plaintext

    def find_missing_keys(self, keys: AbstractSet[bytes]) -> set[bytes]:
        """Return the given keys that are definitely not in the store, according to its Bloom
        filter.

        Implements `Store.find_missing_keys`. For the in-memory table, use `get_many` instead.
        """
        hashed_keys = self._key_hasher.to_stored_keys(keys)
        missing_hashes = self._backing.find_missing_keys(hashed_keys)
        if len(missing_hashes) == len(keys):  # the usual case: all payments are new
            return self._overlay.filter_unstaged(set(keys))
        pairs = zip(keys, hashed_keys, strict=True)
        return self._overlay.filter_unstaged(
            {key for key, hashed_key in pairs if hashed_key in missing_hashes}
        )

    def get_many(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Look up several keys at once in the table that is held in memory (the accounts), and
        return the rows found.

        Implements `Store.get_many`. Keys with a newer value that is not yet on disk are omitted.
        """
        if not keys or next(iter(keys))[:1] != self._resident_prefix:
            return {}
        return (self._table or self._load_resident_table()).get_many(
            self._overlay.filter_unstaged(keys)
        )

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key that starts with `prefix` once, with its current value. Only tables keyed
        by block height are returned in ascending order.
        """
        staged = self._overlay.get_by_prefix(prefix)
        pairs = self._scan_durable(prefix)
        if not staged:
            return pairs
        return (
            merge_staged_rows(pairs, staged)
            if self._key_hasher.is_ordered(prefix)
            else _overlay_changes(pairs, staged)
        )

    def _scan_durable(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the durable rows with `prefix`, from memory and from disk."""
        table_prefix = prefix[:1]
        rows = self._decrypt_rows(
            self._backing.scan(self._key_hasher.to_stored_prefix(prefix)), prefix
        )
        resident_prefixes = (b"", self._resident_prefix, *INTERNAL_TABLES)
        if self._resident_prefix is None or table_prefix not in resident_prefixes:
            return rows
        table = self._table or self._load_resident_table()
        disk_rows = (
            (key, value)
            for key, value in rows
            if key[:1] not in INTERNAL_TABLES and not table.owns_key(key)
        )
        resident_rows = table.snapshot_rows()
        if prefix not in (b"", self._resident_prefix):
            resident_rows = ((key, value) for key, value in resident_rows if key.startswith(prefix))
        return chain(resident_rows, disk_rows)

    def _load_resident_table(self) -> ResidentTable:
        with self._table_lock:
            if self._table is None:
                prefix = require_present(self._resident_prefix, "no in-memory table is configured")
                self._table = ResidentTable(prefix, self._read_table)
            return self._table

    def _read_table(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._decrypt_rows(self._backing.scan(prefix), prefix)

    def write(self, batches: Sequence[Pairs]) -> None:
        """Write the batches as one atomic, synced write, and re-encrypt a few rows that still use a
        retired key.
        """
        self._write_and_reencrypt(batches, REWRITTEN_ROWS_MAX)

    def _write_and_reencrypt(self, batches: Sequence[Pairs], rows_max: int) -> None:
        # Read once: if `rekey` runs concurrently, this scan must not skip rows encrypted with the
        # current key.
        retire_below = self._keyring.retire_below
        is_rewriting = self._keyring.is_rewriting
        if self._encryptor.data_key_number < retire_below:
            self._encryptor.retire_key()
        pairs = flatten_batches(batches)
        table = None
        if self._resident_prefix is not None:
            table = self._table or self._load_resident_table()
        with self._table_lock:
            try:
                disk_rows = pairs if table is None else table.write(pairs)
                batch = self._encryptor.encrypt_batch(disk_rows)
                scan_complete = False
                if is_rewriting:
                    scan_complete = self._reencrypt_next_rows(batch, retire_below, rows_max)
                self._backing.write([batch])
            except BaseException:
                # Nothing was written, so reload the table from disk and restart the scan.
                self._table = None
                self._scan_retire_below = 0
                raise
        if scan_complete:
            self._keyring.delete_keys_below(retire_below)

    def verify(self) -> int:
        """Decrypt every row on disk and return the number of rows. Raises `OperationalError` at the
        first row that fails.
        """
        self._table = None
        return sum(1 for _ in self._scan_durable(b""))

    def export(
        self, tables: Sequence[bytes], chunk_bytes: int
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield decrypted rows in chunks, like `LevelStore.export`. Rows are unordered unless the
        table is keyed by height.
        """
        prefixes = tuple(tables)
        table_prefixes = {table[:1] for table in prefixes}
        table = self._load_resident_table() if self._resident_prefix in table_prefixes else None
        with self._table_lock:  # keeps the two snapshots consistent
            chunks = self._backing.export(sorted(table_prefixes), chunk_bytes)
            first_chunk = next(chunks, [])
            resident_rows = iter(()) if table is None else table.snapshot_rows()
        yield from chunk_rows(resident_rows, chunk_bytes)
        for chunk in chain([first_chunk], chunks):
            decrypted_rows = [
                (key, value)
                for key, value in self._decrypt_rows(iter(chunk), b"")
                if key.startswith(prefixes) and not (table and table.owns_key(key))
            ]
            if decrypted_rows:
                yield decrypted_rows

    def close(self) -> None:
        """Close the database and unlock the folder. No further writes are allowed."""
        self._backing.close()

    # Key management

    @property
    def keyring(self) -> Keyring:
        """The keyring, with the current key-encryption key and the status of re-encryption."""
        return self._keyring

    def rekey(self, key_encryption: KeyEncryptionKey) -> None:
        """Rotate the key-encryption key. The keyring is rewrapped immediately, and rows are
        re-encrypted gradually with each write.
        """
        self._keyring.rewrap(key_encryption)

    def reencrypt_all(self, rows_per_write: int = SCANNED_ROWS_MAX) -> Iterator[int]:
        """Re-encrypt all rows that use a retired key, yielding the running count after each step.
        Call this on the writer thread.
        """
        total = 0
        while self._keyring.is_rewriting:
            count_before = self._rewritten_count
            self._write_and_reencrypt([{}], rows_per_write)
            total += self._rewritten_count - count_before
            yield total

    def _create_data_key(self) -> tuple[int, bytes]:
        number, key = self._keyring.add_data_key()
        self._decryptor.add(number, key)
        return number, key

    def _reencrypt_next_rows(
        self, batch: dict[bytes, bytes | None], retire_below: int, rows_max: int
    ) -> bool:
        """Re-encrypt the next few rows that use a retired key and add them to `batch`. Return True
        when the scan is complete.

        Rows that the batch already writes or deletes are skipped. All rows before the cursor use
        new keys, because they were written by this scan or after it started.
        """
        if self._scan_retire_below != retire_below:
            self._scan_retire_below = retire_below
            self._cursor = b""
        stale_rows: dict[bytes, bytes | None] = {}
        size = 0
        is_complete = True
        for scanned_count, (hashed_key, row) in enumerate(self._backing.scan_after(self._cursor)):
            if (
                len(stale_rows) == rows_max
                or size >= REWRITTEN_BYTES_MAX
                or scanned_count == SCANNED_ROWS_MAX
            ):
                is_complete = False
                break
            self._cursor = hashed_key
            if parse_data_key_number(row) < retire_below and hashed_key not in batch:
                key, value = self._decryptor.decrypt_row(hashed_key, row)
                stale_rows[key] = value
                size += len(row)
        batch.update(self._encryptor.encrypt_batch(stale_rows))
        self._rewritten_count += len(stale_rows)
        return is_complete

    def _decrypt_rows(
        self, rows: Iterator[tuple[bytes, bytes]], prefix: bytes
    ) -> Iterator[tuple[bytes, bytes]]:
        decrypt = self._decryptor.decrypt_row
        hash_key = self._key_hasher.hash_key
        for hashed_key, row in rows:
            key, value = decrypt(hashed_key, row)
            if key != hashed_key and hash_key(key) != hashed_key:
                raise build_decryption_error(
                    hashed_key,
                    "the decrypted row contains a different row key than the one it is stored "
                    "under",
                )
            if key.startswith(prefix):
                yield key, value


def _overlay_changes(
    stored_rows: Iterator[tuple[bytes, bytes]], changes: Mapping[bytes, bytes | None]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored key-value pairs with pending changes applied, each key once and in no particular
    order.

    `changes` holds the changes to `stored_rows`. A value of None deletes the key.
    """
    for key, value in stored_rows:
        if key not in changes:
            yield key, value
    for key, new_value in sorted(changes.items()):
        if new_value is not None:
            yield key, new_value
