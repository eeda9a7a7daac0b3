"""State snapshots: everything that execution reads, as of one certified block.

A snapshot is a folder `state-HEIGHT` with `head.seg` and numbered row files, encrypted like backup
files. It is written under another name and renamed when complete. Snapshots are never trusted:
`state_checks` and `segment` verify them.
"""

import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Final, Literal, Protocol, TypeVar

from msgspec import Struct

from tallystick.common.atomic_files import sync_folder
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.contracts.deadlines import id_reuse_cutoff_ms
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.history_tree import HistoryTree
from tallystick.node.core.ledger.pruning_boundary import PruningBoundary, load_boundary
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.backup_segments import SEGMENT, SEGMENT_BYTES, Row
from tallystick.node.maintenance.data_folder import read_file, write_file
from tallystick.node.maintenance.segment_files import (
    FILE_BYTES_MAX,
    decrypt_segment,
    encrypt_segment,
)
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError, read_block

T = TypeVar("T")

TABLES: Final = (schema.ACCOUNT, schema.RECORD, schema.TAKEN, schema.CONSUMED, schema.REJECTED)
"""The tables that execution reads. The state root covers the first two directly."""

MARK_KEY: Final = schema.RECORD + WINDOWS_KEY
_SNAPSHOT_NAME: Final = re.compile(r"state-([0-9]{16})")
_HEAD_FILE: Final = "head.seg"


class Head(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The block that a state follows, and the evidence that the block is final."""

    horizon: PruningBoundary
    certificate: Certificate
    epochs: tuple[EpochStep, ...]
    """Every change of the validator set since genesis."""


class _HeadFile(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    format: Literal["tallystick-state/1"]
    head: Head
    row_files: int


_HEAD_CODEC: Final = Codec(_HeadFile, bytes_max=SEGMENT.bytes_max)


def create_snapshot_head(store: Store, record: BlockRecord, peaks: bytes) -> Head:
    """Return the head for the state after a block, given the peaks of the history tree."""
    boundary = PruningBoundary(record.header, record.result, peaks)
    keys = [schema.height_key(schema.EPOCH, epoch + 1) for epoch in range(boundary.epoch)]
    steps = tuple(EPOCH_STEP.decode(store.get(key) or b"") for key in keys)
    return Head(boundary, record.certificate, steps)


@dataclass(slots=True)
class LiveRowFilter:
    """Selects the rows that can still affect execution after a block. The defaults keep all."""

    time_ms: int = 0
    ids_since_ms: int = 0
    oldest_window_ms: int = 0

    @classmethod
    def for_block_time(
        cls, time_ms: int, parameters: Parameters, mark: bytes | None = None
    ) -> "LiveRowFilter":
        """Return the filter for a block time. `mark` is the row at `MARK_KEY`, if it is known."""
        oldest_ms = 0 if mark is None else WINDOWS_MARK.decode(mark).oldest_ms
        return cls(time_ms, id_reuse_cutoff_ms(time_ms, parameters), oldest_ms)

    def is_live(self, key: bytes, value: bytes) -> bool:
        """Return whether a row is live. A malformed row is, so that a later check reports it."""
        table = key[:1]
        if table == schema.TAKEN and len(value) == 52:
            return schema.unpack_position(value, 32)[2] >= self.ids_since_ms
        if table == schema.REJECTED and len(value) == 20:
            return schema.unpack_position(value, 0)[2] >= self.time_ms
        if table == schema.CONSUMED and len(key) == 17:
            return schema.unpack_window_row(key[1:])[0] >= self.oldest_window_ms
        return True


def batch_rows(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Group rows into lists of about a quarter of a segment."""
    batch, size = [], 0
    for row in rows:
        batch.append(row)
        size += len(row[0]) + len(row[1]) + 10
        if size >= SEGMENT_BYTES // 4:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


class State(Protocol):
    """An unverified state at one height. Reads raise `OperationalError` if it is unreadable."""

    @property
    def name(self) -> str: ...

    @property
    def height(self) -> int: ...

    @property
    def exists(self) -> bool:
        """False if it was deleted, as a running observer does to stay within its size limit."""
        ...

    def head(self) -> Head: ...

    def chunks(self) -> Iterator[bytes]:
        """Yield the rows as encoded by `SEGMENT`, unchecked, so that a worker decodes them."""
        ...


@dataclass(eq=False, slots=True)
class StoredState:
    """The state in a ledger or an unpacked backup, which is that of its last block."""

    name: str
    height: int
    store: Store
    exists: bool = True

    def head(self) -> Head:
        try:
            history = HistoryTree(WriteBuffer(self.store), load_boundary(self.store))
            history.load(self.height + 1)
            if history.size != self.height + 1:
                raise OperationalError(f"the stored block hashes do not reach block {self.height}")
            peaks = history.peaks(self.height + 1)
            return create_snapshot_head(self.store, read_block(self.store, self.height), peaks)
        except (CorruptRowError, Refused) as error:
            raise OperationalError(f"its last block or a validator set: {error}") from None

    def chunks(self) -> Iterator[bytes]:
        for table in TABLES:
            yield from map(SEGMENT.encode, batch_rows(self.store.scan(table)))


@dataclass(eq=False, slots=True)
class Snapshot:
    """A snapshot on disk."""

    path: Path
    height: int
    keys: Keys = ()
    _hashes: dict[str, bytes] = field(default_factory=dict)
    """The hash of each file at its first read. A replay checks a snapshot in one read and starts
    from it in another, so both must return the same bytes.
    """

    @property
    def name(self) -> str:
        return str(self.path)

    @property
    def exists(self) -> bool:
        try:
            return path_exists(self.path)
        except OSError:
            return True  # it is there, but unreadable

    def head(self) -> Head:
        return self._read_file(_HEAD_FILE, _HEAD_CODEC.decode).head

    def chunks(self) -> Iterator[bytes]:
        return self._iter_row_files(bytes)

    def rows(self) -> Iterator[list[Row]]:
        return self._iter_row_files(SEGMENT.decode)

    def _iter_row_files(self, decode: Callable[[bytes], T]) -> Iterator[T]:
        for number in range(self._read_file(_HEAD_FILE, _HEAD_CODEC.decode).row_files):
            yield self._read_file(f"rows-{number:06}.seg", decode)

    def size_bytes(self) -> int:
        return sum(file.stat().st_size for file in self.path.iterdir())

    def _read_file(self, name: str, decode: Callable[[bytes], T]) -> T:
        path = self.path / name
        data = read_file(path, FILE_BYTES_MAX)
        digest = sha256(data).digest()
        if self._hashes.setdefault(name, digest) != digest:
            raise OperationalError(f"{path} changed during the replay")
        try:
            return decode(decrypt_segment(path, data, self.keys))
        except Refused as refusal:
            raise OperationalError(f"cannot decode {path}: {refusal.detail}") from None


def list_snapshots(folder: Path, keys: Keys = ()) -> list[Snapshot]:
    """Return the snapshots in a folder, lowest first. A folder that does not exist has none."""
    try:
        candidates = [
            (path, _SNAPSHOT_NAME.fullmatch(path.name)) for path in sorted(folder.iterdir())
        ]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise OperationalError(f"cannot read {folder}: {error.strerror}") from None
    return [Snapshot(path, int(match[1]), keys) for path, match in candidates if match]


class SnapshotWriter:
    """Writes one snapshot: call `add` with all rows, then `finish`. Both raise
    `OperationalError` on failure.
    """

    def __init__(self, folder: Path, keys: Keys, draft: str = "draft") -> None:
        """Start a snapshot in the subfolder `draft`. The last of `keys`, if any, encrypts it."""
        self._draft, self._keys, self._files = folder / draft, keys, 0
        self.size_bytes = 0
        self.discard()
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._draft.mkdir(mode=0o700)
        except OSError as error:
            raise OperationalError(f"cannot write to {folder}: {error.strerror}") from None

    def add(self, rows: list[Row]) -> None:
        """Write one file of rows, which must not exceed the size of a backup segment."""
        self._write_file(f"rows-{self._files:06}.seg", SEGMENT.encode(rows))
        self._files += 1

    def finish(self, head: Head) -> Path:
        """Publish the snapshot, replacing any at the same height, and return its path."""
        content = _HeadFile("tallystick-state/1", head, self._files)
        self._write_file(_HEAD_FILE, _HEAD_CODEC.encode(content))
        path = self._draft.with_name(f"state-{head.horizon.header.height:016}")
        try:
            shutil.rmtree(path, ignore_errors=True)
            self._draft.rename(path)
            sync_folder(path.parent)
        except OSError as error:
            raise OperationalError(f"cannot write {path}: {error.strerror}") from None
        return path

    def discard(self) -> None:
        """Delete the unfinished snapshot, if there is one."""
        shutil.rmtree(self._draft, ignore_errors=True)

    def _write_file(self, name: str, data: bytes) -> None:
        stored = encrypt_segment(name, data, self._keys[-1]) if self._keys else data
        write_file(self._draft / name, stored)
        self.size_bytes += len(stored)
