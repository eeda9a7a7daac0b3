"""Reads a range of blocks from any combination of ledgers, backups and archives.

Nothing here is trusted or verified; pass the blocks to `certified_blocks.CertifiedChain`.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final, NamedTuple

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.pruning_boundary import first_of
from tallystick.node.core.ledger.state_loader import check_network
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.maintenance.prune.archive import Archive, ArchiveFile
from tallystick.node.maintenance.replay.problems import Kind, Problem, ProblemFound
from tallystick.node.maintenance.replay.state_snapshots import Snapshot, State, StoredState
from tallystick.node.maintenance.segment_files import KeyMissing
from tallystick.node.maintenance.verify.checked_reads import (
    Damaged,
    block_record,
    last_final,
    lowest,
)

GAP_SCAN_MAX: Final = 10_000
"""Maximum number of heights to examine when looking for the end of a gap."""
SAMPLES: Final = 16
"""Blocks that are read to estimate the size of a range in a database."""


class StoredBlock(NamedTuple):
    """A block as a source stores it."""

    source: str
    row: bytes
    record: BlockRecord


@dataclass(frozen=True, slots=True)
class _Range:
    """The heights that one database or archive file claims to contain."""

    name: str
    first: int
    last: int
    open: Callable[[], Callable[[bytes], bytes | None]]
    """Opens the source and returns its row lookup."""
    size_bytes: int | None = None
    """The size of an archive file."""

    def bytes_between(self, first: int, last: int) -> int:
        """Estimate the size of the blocks that this source has between two heights."""
        heights = range(max(first, self.first), min(last, self.last) + 1)
        if not heights:
            return 0
        if self.size_bytes is not None:
            return self.size_bytes * len(heights) // (self.last - self.first + 1)
        step = -(-len(heights) // SAMPLES)
        sampled, lookup, size = heights[step // 2 :: step], self.open(), 0
        for height in sampled:
            with _unless_damaged():
                size += len(lookup(schema.at_height(schema.BLOCK, height)) or b"")
        return size * len(heights) // len(sampled)


@dataclass(slots=True)
class History:
    """The blocks and states of one network, from all sources that were added."""

    genesis: Genesis
    states: list[State] = field(default_factory=list)
    _ranges: list[_Range] = field(default_factory=list)

    @property
    def height(self) -> int:
        """The highest block that any source claims to contain or to follow."""
        claimed = [each.last for each in self._ranges] + [each.height for each in self.states]
        return max(claimed, default=0)

    def add_ledger(self, name: str, store: Store) -> None:
        """Add a ledger or an unpacked backup. Raises `OperationalError` if it belongs to another
        network.
        """
        try:
            check_network(store, self.genesis)
        except OperationalError as error:
            raise OperationalError(f"{name}: {error}") from None
        try:
            first = first_of(store)
        except (OperationalError, Refused):
            first = lowest(store)
        height = last_final(store, first)[0]
        if height:
            self._ranges.append(_Range(name, first, height, lambda: store.get))
            self.states.append(StoredState(name, height, store))

    def add_archive(self, archive: Archive) -> None:
        """Add an archive. Raises `OperationalError` if it belongs to another network or its key is
        missing.
        """

        def lookup(file: ArchiveFile) -> Callable[[bytes], bytes | None]:
            return dict(archive.rows(file)).get

        files = archive.files()[::-1]
        for file in files[:1]:
            with _unless_damaged():
                row = lookup(file)(schema.at_height(schema.BLOCK, file.first))
                chain = block_record(row or b"").header.chain
                self._check_chain(str(archive.folder), chain)
        self._ranges += [
            _Range(str(file.path), file.first, file.last, partial(lookup, file), _size_of(file))
            for file in files
        ]

    def add_snapshots(self, snapshots: Sequence[Snapshot]) -> None:
        """Add the snapshots of one folder. Raises as `add_archive` does."""
        for snapshot in snapshots[:1]:
            with _unless_damaged():
                self._check_chain(snapshot.name, snapshot.head().horizon.header.chain)
        self.states += [snapshot for snapshot in snapshots if snapshot.height]

    def _check_chain(self, name: str, chain: int) -> None:
        expected = chain_of(genesis_hash(self.genesis))
        if chain != expected:
            raise _OtherNetwork(
                f"{name} belongs to a different network (chain {chain}) than the genesis file "
                f"(chain {expected}). Use the genesis file of the network that it comes from"
            )

    def estimated_bytes(self, bounds: Sequence[tuple[int, int]]) -> list[int]:
        """Estimate the size of the blocks in each of ascending, disjoint (first, last) ranges.

        The work of executing blocks is roughly proportional to their size, whereas their number
        says little, because an idle network also produces blocks.
        """
        lasts, sizes, covered = [last for _, last in bounds], [0] * len(bounds), 0
        for source in sorted(self._ranges, key=lambda each: each.first):
            begin = max(source.first, covered + 1)
            for at in range(bisect_left(lasts, begin), len(bounds)):
                first, last = bounds[at]
                if first > source.last:
                    break
                sizes[at] += source.bytes_between(max(first, begin), last)
            covered = max(covered, source.last)
        return sizes

    def blocks(self, first: int) -> Iterator[StoredBlock]:
        """Yield consecutive blocks from height `first`, each from the first source that has a
        complete copy. The caller decides when to stop.

        Raises `ProblemFound` at the first height that no source can supply, which includes the one
        after the last block, and `KeyMissing` if a file's key was not given.
        """
        reader = _Reader(self._ranges, first)
        for height in count(first):
            block, faults = reader.read(height)
            if block is None:
                raise ProblemFound(faults[0] if faults else self._gap(reader, height))
            yield block

    def _gap(self, reader: "_Reader", first: int) -> Problem:
        """Describe the run of missing blocks that starts at `first`."""
        holders = [each.name for each in self._ranges if each.first <= first <= each.last]
        end = first + 1
        for _ in range(GAP_SCAN_MAX):
            later = [max(each.first, end) for each in self._ranges if each.last >= end]
            if not later:
                end = max(self.height + 1, first + 1)
                break
            end = min(later)
            if any(reader.read(end)):
                break
            end += 1
        what = f"blocks {first} to {end - 1} are" if end > first + 1 else f"block {first} is"
        what += " missing"
        if holders:
            return Problem(Kind.MISSING_BLOCKS, first, what, holders[0])
        before = [each for each in self._ranges if each.last == first - 1]
        if before:
            what += f": {before[0].name} ends at block {first - 1}"
        elif first == 1:
            what += ": add the archive, or a backup that has them"
        return Problem(Kind.MISSING_BLOCKS, first, what)


class _Reader:
    """Reads blocks at ascending heights, holding only the sources that cover the current one."""

    def __init__(self, ranges: Sequence[_Range], first: int) -> None:
        ahead = [each for each in ranges if each.last >= first]
        self._ahead = deque(sorted(ahead, key=lambda each: each.first))
        self._current: list[_Range] = []
        self._lookups: dict[str, Callable[[bytes], bytes | None]] = {}

    def read(self, height: int) -> tuple[StoredBlock | None, list[Problem]]:
        """Return the block if a source has it, and the problems with the copies that were tried."""
        while self._ahead and self._ahead[0].first <= height:
            self._current.append(self._ahead.popleft())
        for ended in [each for each in self._current if each.last < height]:
            self._current.remove(ended)
            self._lookups.pop(ended.name, None)
        faults = []
        for source in self._current:
            try:
                if source.name not in self._lookups:
                    self._lookups[source.name] = source.open()
                row = self._lookups[source.name](schema.at_height(schema.BLOCK, height))
                if row is None:
                    continue
                record = block_record(row)
            except KeyMissing:
                raise
            except (OperationalError, Damaged) as error:
                what = f"block {height} is unreadable: {error}"
                faults.append(Problem(Kind.BAD_BLOCK, height, what, source.name))
                continue
            if is_whole(record):
                return StoredBlock(source.name, row, record), faults
            what = (
                f"block {height} lacks transactions, as on a node that joined from a snapshot: "
                "add an archive or a backup of an older node"
            )
            faults.append(Problem(Kind.MISSING_BLOCKS, height, what, source.name))
        return None, faults


def _size_of(file: ArchiveFile) -> int:
    try:
        return file.path.stat().st_size
    except OSError:
        return 0  # the replay reports the file when it reads it


class _OtherNetwork(OperationalError):
    """Raised when a source belongs to another network."""


@contextmanager
def _unless_damaged() -> Iterator[None]:
    """Ignore damage while probing a source, because the replay reports it with its height."""
    try:
        yield
    except (KeyMissing, _OtherNetwork):
        raise
    except (OperationalError, Damaged):
        return
