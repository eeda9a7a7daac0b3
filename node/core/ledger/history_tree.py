"""The Merkle tree of all block hashes, of which only the top and the newest leaves are in memory.

Older leaves form groups of 256. The tree keeps each group's root, which with the levels above takes
a quarter of a byte per block. A proof recomputes the lower nodes from the group's `schema.LINK`
rows. Appending a block and computing the next header's root never read the database.
"""

from collections.abc import Sequence
from typing import Final

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import OperationalError, invariant
from tallystick.network.proofs.merkle import Log, MerkleProver
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import PruningBoundary
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.core.ports import HistoryIndex

GROUP_DEPTH: Final = 8
"""The keys of a group's rows differ only in their last byte, so one scan reads them."""
GROUP_LEAVES: Final = 1 << GROUP_DEPTH
RECENT_LEAVES_MIN: Final = 8_192
"""The newest leaves that stay in memory, 512 kB. Most proofs are for these."""
GROUPS_CACHED_MAX: Final = 32
"""Recomputed groups that stay in memory, 16 kB each. A client that catches up needs one."""
GROUPS_PER_BATCH: Final = 1_024
"""Groups that are loaded between writes to the index, about a second of work."""


class HistoryTree(MerkleProver):
    """Gives the roots and proofs of a `Log`. A proof raises `OperationalError` for damaged rows."""

    __slots__ = ("_boundary_peaks", "_cached_groups", "_recent", "_rows", "begin", "group_roots")

    def __init__(self, rows: WriteBuffer, boundary: PruningBoundary | None = None) -> None:
        """Create a tree that is empty, or that ends at a pruning boundary."""
        self._rows = rows
        self.begin = self.size = 0 if boundary is None else boundary.first
        self._boundary_peaks = b"" if boundary is None else boundary.peaks
        self._recent = Log(begin=self.begin, peaks=self._boundary_peaks)
        self.group_roots = self._split_at_boundary()[0]
        """The tree whose leaves are the roots of the groups before `_recent`."""
        self._cached_groups = BoundedCache[int, Log](limit=GROUPS_CACHED_MAX)

    def load(self, size: int, index: HistoryIndex | None = None) -> None:
        """Extend a new tree to `size` stored leaves, and add to `index` the roots that it lacks.

        The caller must verify the root. Raises `OperationalError` if a needed row is missing.
        """
        group_count = (size - RECENT_LEAVES_MIN) // GROUP_LEAVES
        for first in range(self.group_roots.size, group_count, GROUPS_PER_BATCH):
            groups = range(first, min(first + GROUPS_PER_BATCH, group_count))
            self.group_roots.extend(self._load_group_roots(groups, index))
        if group_count > self.group_roots.begin:
            peaks = self.group_roots.peaks(group_count)
            self._recent = Log(begin=group_count * GROUP_LEAVES, peaks=peaks)
        self._recent.extend(self._read_leaves(self._recent.size, size))
        self.size = self._recent.size

    def append(self, leaf: bytes) -> None:
        """Append the leaf hash of the next final block."""
        self._recent.append(leaf)
        self.size += 1
        group = self.group_roots.size
        group_end = (group + 1) * GROUP_LEAVES
        if self.size - group_end >= RECENT_LEAVES_MIN:
            self.group_roots.append(self._recent.nodes(GROUP_DEPTH, group, 1))
            self._recent.prune(group_end)

    def root_after_append(self, pending: Sequence[bytes]) -> bytes:
        """Return the root that the tree would have with the leaves of non-final blocks."""
        return self._recent.root_after_append(pending)

    def prune(self, begin: int, peaks: bytes = b"") -> None:
        """Forget the first `begin` leaves. Pass their `peaks` if their rows may be deleted."""
        invariant(self.begin <= begin <= self.size, "pruning position out of range", begin=begin)
        self._boundary_peaks = peaks or self.peaks(begin)
        self.begin = begin
        if begin < self._recent.begin:
            self.group_roots.prune(begin // GROUP_LEAVES)
        else:
            self._recent.prune(begin)
            self.group_roots = self._split_at_boundary()[0]

    def read_block_hashes(self, start: int, end: int) -> list[bytes]:
        """Return the stored hashes of blocks `start` to `end - 1`, or raise `OperationalError`."""
        block_hashes: list[bytes] = []
        for group_start in range(start - start % GROUP_LEAVES, end, GROUP_LEAVES):
            prefix = schema.height_key(schema.LINK, group_start)[:-1]
            stored = {key[-1]: row for key, row in self._rows.store.scan(prefix)}
            heights = range(max(start, group_start), min(end, group_start + GROUP_LEAVES))
            block_hashes += [
                stored.get(height - group_start) or self._read_block_hash(height)
                for height in heights
            ]
        return block_hashes

    def _read_block_hash(self, height: int) -> bytes:
        """Read a row that a scan did not return, because it is unsaved or missing."""
        block_hash = self._rows.get(schema.height_key(schema.LINK, height))
        if block_hash is None:
            raise OperationalError(
                f"the block hash for height {height} is missing from the database"
            )
        return block_hash

    def _read_leaves(self, start: int, end: int) -> bytes:
        return b"".join(leaf_hashes(self.read_block_hashes(start, end)))

    def _subtree_root(self, depth: int, position: int) -> bytes:
        start, end = position << depth, (position + 1) << depth
        if end > self._recent.begin or self._recent.begin == self.begin:
            return self._recent.nodes(depth, position, 1)
        if depth >= GROUP_DEPTH:
            return self.group_roots.nodes(depth - GROUP_DEPTH, position, 1)
        group, offset = divmod(start, GROUP_LEAVES)
        return self._load_verified_group(group).nodes(depth, offset >> depth, 1)

    def _load_verified_group(self, group: int) -> Log:
        subtree = self._cached_groups.get(group)
        if subtree is None:
            expected_root = self.group_roots.leaf(group)
            subtree = self._build_group(group)
            if subtree.root() != expected_root:
                raise OperationalError(
                    f"one of the {GROUP_LEAVES} block hashes from height {group * GROUP_LEAVES} is "
                    "damaged; run `tallystick ledger repair`"
                )
        return self._cached_groups.put(group, subtree, refresh=True)

    def _build_group(self, group: int) -> Log:
        start = group * GROUP_LEAVES
        subtree = self._split_at_boundary()[1] if start < self.begin else Log()
        subtree.extend(self._read_leaves(start + subtree.size, start + GROUP_LEAVES))
        return subtree

    def _load_group_roots(self, groups: range, index: HistoryIndex | None) -> bytes:
        saved_roots = bytes(32 * len(groups)) if index is None else index.read_roots(groups)
        if ZERO not in saved_roots:
            return saved_roots
        slots = (saved_roots[offset : offset + 32] for offset in range(0, len(saved_roots), 32))
        roots = b"".join(
            self._build_group(group).root() if root == ZERO else root
            for group, root in zip(groups, slots, strict=True)
        )
        if index is not None:
            index.write_roots(groups.start, roots)
        return roots

    def _split_at_boundary(self) -> tuple[Log, Log]:
        """Return the pruned leaves as a tree of whole groups, and the start of the next group."""
        group_count, leaf_count = divmod(self.begin, GROUP_LEAVES)
        offset = 32 * group_count.bit_count()
        return (
            Log(begin=group_count, peaks=self._boundary_peaks[:offset]),
            Log(begin=leaf_count, peaks=self._boundary_peaks[offset:]),
        )
