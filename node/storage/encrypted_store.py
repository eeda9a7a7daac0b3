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

from tallystick.network.wire.errors import present
from tallystick.node.storage.key_encryption_key import KeyEncryption
from tallystick.node.storage.keyring import Keyring
from tallystick.node.storage.resident_table import (
    INTERNAL_TABLES,
    JOURNAL,
    ResidentTable,
    in_chunks,
)
from tallystick.node.storage.row_encryption import (
    ROWS_PER_KEY_MAX,
    RowDecryptor,
    RowEncryptor,
    RowKeyHasher,
    damaged,
    key_number,
)
from tallystick.node.storage.write_overlay import Overlay, Pairs, flattened, merged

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
    def lacking(self, keys: Collection[bytes]) -> set[bytes]: ...
    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def after(self, key: bytes) -> Iterator[tuple[bytes, bytes]]: ...
    def export(
        self, tables: Sequence[bytes], chunk_bytes: int
    ) -> Iterator[list[tuple[bytes, bytes]]]: ...
    def write(self, batches: Sequence[Pairs]) -> None: ...
    def close(self) -> None: ...


class SealedStore:
    """A key-value store that encrypts every row before writing it to the database.

    Call `stage`, `release` and all reads on the event loop thread, `write` on the writer thread,
    and `rekey` on any thread.
    """

    def __init__(
        self,
        below: BackingStore,
        ring: Keyring,
        height_tables: frozenset[bytes],
        rows_per_key_max: int = ROWS_PER_KEY_MAX,
        *,
        resident: bytes | None = None,
    ) -> None:
        """Add encryption on top of an open database. Closing this store also closes that database.

        See `row_encryption.RowKeyHasher` for `height_tables`. `resident` is the prefix of the table
        held in memory.
        """
        self._below = below
        self._ring = ring
        self._overlay = Overlay()
        self._letter = resident
        self._table: ResidentTable | None = None
        """The in-memory table. It is loaded lazily, so that a ledger with damaged accounts can
        still be opened, inspected and repaired.
        """
        self._changing = threading.Lock()
        """Held while the table in memory differs from the disk."""
        self._names = RowKeyHasher(ring.name_key, height_tables | {JOURNAL})
        self._opener = RowDecryptor(ring.data_keys)
        self._sealer = RowEncryptor(self._names, self._new_key, rows_per_key_max)
        self._walked_for = 0
        """The value of `retire_below` for which the current re-encryption scan started."""
        self._cursor = b""
        """The hashed key of the last row that the re-encryption scan visited."""
        self._rewritten = 0
        """Number of rows re-encrypted since startup."""

    # Store interface

    def get(self, key: bytes) -> bytes | None:
        value = self._overlay.find(key, _UNKNOWN)
        if value is not _UNKNOWN:
            return value  # type: ignore[return-value]  # the overlay holds bytes or None
        if key[:1] == self._letter:
            table = self._table or self._resident()
            if table.holds(key):
                return table.get(key)
        hidden = self._names.opaque(key)
        row = self._below.get(hidden)
        if row is None:
            return None
        name, opened = self._opener.opened(hidden, row)
        if name != key:
            raise damaged(
                hidden,
                "the decrypted row contains a different row key than the one it is stored under",
            )
        return opened

    def lacking(self, keys: AbstractSet[bytes]) -> set[bytes]:
        """Return the given keys that are definitely not in the store, according to its Bloom
        filter.

        Implements `Store.lacking`. For the in-memory table, use `found` instead.
        """
        hidden = self._names.opaque_all(keys)
        absent = self._below.lacking(hidden)
        if len(absent) == len(keys):  # the usual case: all payments are new
            return self._overlay.without(set(keys))
        pairs = zip(keys, hidden, strict=True)
        return self._overlay.without({name for name, opaque in pairs if opaque in absent})

    def found(self, keys: set[bytes]) -> dict[bytes, bytes]:
        """Look up several keys at once in the table that is held in memory (the accounts), and
        return the rows found.

        Implements `Store.found`. Keys with a newer value that is not yet on disk are omitted.
        """
        if not keys or next(iter(keys))[:1] != self._letter:
            return {}
        return (self._table or self._resident()).found(self._overlay.without(keys))

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each key that starts with `prefix` once, with its current value. Only tables keyed
        by block height are returned in ascending order.
        """
        staged = self._overlay.under(prefix)
        pairs = self._durable(prefix)
        if not staged:
            return pairs
        return merged(pairs, staged) if self._names.ordered(prefix) else _overlaid(pairs, staged)

    def _durable(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        letter = prefix[:1]
        rows = self._opened(self._below.scan(letter), prefix)
        if self._letter is None or letter not in (b"", self._letter, *INTERNAL_TABLES):
            return rows
        table = self._table or self._resident()
        others = (
            row for row in rows if row[0][:1] not in INTERNAL_TABLES and not table.holds(row[0])
        )
        ours = table.frozen()
        if prefix not in (b"", self._letter):
            ours = (row for row in ours if row[0].startswith(prefix))
        return chain(ours, others)

    def _resident(self) -> ResidentTable:
        with self._changing:
            if self._table is None:
                letter = present(self._letter, "no in-memory table is configured")
                self._table = ResidentTable(letter, self._read)
            return self._table

    def _read(self, letter: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._opened(self._below.scan(letter), letter)

    def stage(self, pairs: Pairs) -> None:
        self._overlay.stage(pairs)

    @property
    def mark(self) -> int:
        """The sequence number of the newest write batch buffered in memory. Pass it to `release`
        once that batch is on disk.
        """
        return self._overlay.mark

    def write(self, batches: Sequence[Pairs]) -> None:
        """Write the batches as one atomic, synced write, and re-encrypt a few rows that still use a
        retired key.
        """
        self._write(batches, REWRITTEN_ROWS_MAX)

    def _write(self, batches: Sequence[Pairs], rows_max: int) -> None:
        # Read once: if `rekey` runs concurrently, this scan must not skip rows encrypted with the
        # current key.
        retire_below, rewriting = self._ring.retire_below, self._ring.rewriting
        if self._sealer.number < retire_below:
            self._sealer.retire_key()
        pairs = flattened(batches)
        table = None if self._letter is None else self._table or self._resident()
        with self._changing:
            try:
                batch = self._sealer.sealed(pairs if table is None else table.write(pairs))
                walked = self._walk(batch, retire_below, rows_max) if rewriting else False
                self._below.write([batch])
            except BaseException:
                # Nothing was written, so reload the table from disk and restart the scan.
                self._table, self._walked_for = None, 0
                raise
        if walked:
            self._ring.forget_below(retire_below)

    def release(self, mark: int) -> None:
        """Drop the buffered write batches up to sequence number `mark`, which are now on disk.
        Later reads of their keys go to the database.
        """
        self._overlay.release(mark)

    def verify(self) -> int:
        """Decrypt every row on disk and return the number of rows. Raises `OperationalError` at the
        first row that fails.
        """
        self._table = None
        return sum(1 for _ in self._durable(b""))

    def export(
        self, tables: Sequence[bytes], chunk_bytes: int
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield decrypted rows in chunks, like `LevelStore.export`. Rows are unordered unless the
        table is keyed by height.
        """
        wanted = tuple(tables)
        letters = {table[:1] for table in wanted}
        table = self._resident() if self._letter in letters else None
        with self._changing:  # keeps the two snapshots consistent
            below = self._below.export(sorted(letters), chunk_bytes)
            first = next(below, [])
            resident = iter(()) if table is None else table.frozen()
        yield from in_chunks(resident, chunk_bytes)
        for chunk in chain([first], below):
            opened = [
                row
                for row in self._opened(iter(chunk), b"")
                if row[0].startswith(wanted) and not (table and table.holds(row[0]))
            ]
            if opened:
                yield opened

    def close(self) -> None:
        """Close the database and unlock the folder. No further writes are allowed."""
        self._below.close()

    # Key management

    @property
    def ring(self) -> Keyring:
        """The keyring, which reports the current key-encryption key and whether re-encryption is in
        progress.
        """
        return self._ring

    def rekey(self, key_encryption: KeyEncryption) -> None:
        """Rotate the key-encryption key. The keyring is rewrapped immediately, and rows are
        re-encrypted gradually with each write.
        """
        self._ring.rewrap(key_encryption)

    def rewrite_all(self, rows_per_write: int = SCANNED_ROWS_MAX) -> Iterator[int]:
        """Re-encrypt all rows that use a retired key, yielding the running count after each step.
        Call this on the writer thread.
        """
        done = 0
        while self._ring.rewriting:
            before = self._rewritten
            self._write([{}], rows_per_write)
            done += self._rewritten - before
            yield done

    def _new_key(self) -> tuple[int, bytes]:
        number, key = self._ring.add_data_key()
        self._opener.add(number, key)
        return number, key

    def _walk(self, batch: dict[bytes, bytes | None], retire_below: int, rows_max: int) -> bool:
        """Re-encrypt the next few rows that use a retired key and add them to `batch`. Return True
        when the scan is complete.

        Rows that the batch already writes or deletes are skipped. All rows before the cursor use
        new keys, because they were written by this scan or after it started.
        """
        if self._walked_for != retire_below:
            self._walked_for, self._cursor = retire_below, b""
        old: dict[bytes, bytes | None] = {}
        size, ended = 0, True
        for passed, (hidden, row) in enumerate(self._below.after(self._cursor)):
            if len(old) == rows_max or size >= REWRITTEN_BYTES_MAX or passed == SCANNED_ROWS_MAX:
                ended = False
                break
            self._cursor = hidden
            if key_number(row) < retire_below and hidden not in batch:
                name, value = self._opener.opened(hidden, row)
                old[name] = value
                size += len(row)
        batch.update(self._sealer.sealed(old))
        self._rewritten += len(old)
        return ended

    def _opened(
        self, rows: Iterator[tuple[bytes, bytes]], prefix: bytes
    ) -> Iterator[tuple[bytes, bytes]]:
        opened, hashed = self._opener.opened, self._names.hashed
        for hidden, row in rows:
            name, value = opened(hidden, row)
            if name != hidden and hashed(name) != hidden:
                raise damaged(
                    hidden,
                    "the decrypted row contains a different row key than the one it is stored "
                    "under",
                )
            if name.startswith(prefix):
                yield name, value


def _overlaid(
    below: Iterator[tuple[bytes, bytes]], above: Mapping[bytes, bytes | None]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored key-value pairs with pending changes applied, each key once and in no particular
    order.

    `above` holds the changes to `below`. A value of None deletes the key.
    """
    for key, value in below:
        if key not in above:
            yield key, value
    for key, staged in sorted(above.items()):
        if staged is not None:
            yield key, staged
