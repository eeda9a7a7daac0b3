"""RFC 6962 Merkle trees (section 2.1), verified as in RFC 9162 sections 2.1.3 and 2.1.4.

`Tree` is built once from a block's leaves. `Log` grows one leaf at a time and stores the history of
block hashes. All functions take leaf *hashes*, which `leaf_hash` computes. A consistency proof from
size 0 is always rejected.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Final

from tallystick.common.errors import InvariantError, invariant
from tallystick.network.wire.hashing import level_above

EMPTY_ROOT: Final = sha256(b"").digest()
"""The root hash of an empty tree."""

SIZE_MAX: Final = 2**63 - 1
"""The maximum number of leaves. Sizes and indexes are 63-bit integers on the wire."""


def leaf_hash(data: bytes) -> bytes:
    """Return the RFC 6962 leaf hash, SHA-256(0x00 ‖ data)."""
    return sha256(b"\x00" + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the RFC 6962 hash of two 32-byte children, SHA-256(0x01 ‖ left ‖ right)."""
    return sha256(b"\x01" + left + right).digest()


class Tree:
    """An immutable Merkle tree that stores every level. It costs 64 bytes and one hash per leaf."""

    __slots__ = ("_cached_upper_path", "_lower_levels", "_upper_levels", "root", "size")

    def __init__(self, leaf_hashes: Sequence[bytes]) -> None:
        """Build the tree from 32-byte leaf hashes, in order."""
        level = b"".join(leaf_hashes)
        self.size = len(leaf_hashes)
        invariant(len(level) == 32 * self.size, "a leaf hash is not 32 bytes", leaves=self.size)
        levels = []
        while len(level) > 32:
            levels.append(level)
            level = level_above(level)
        self._lower_levels, self._upper_levels = levels[:3], levels[3:]
        self._cached_upper_path: tuple[int, tuple[bytes, ...]] = (-1, ())
        self.root = level or EMPTY_ROOT

    @property
    def levels(self) -> list[bytes]:
        """The concatenated hashes of each level below the root, starting with the leaves."""
        return self._lower_levels + self._upper_levels

    def path(self, index: int) -> tuple[bytes, ...]:
        """Return the inclusion path of leaf `index`, from the leaf upwards.

        Groups of eight adjacent leaves share all but three siblings, and a block's receipts are
        requested in order, so the shared part of the last path is reused.
        """
        if not 0 <= index < self.size:
            raise InvariantError("leaf index out of range", index=index, size=self.size)
        group, upper_path = self._cached_upper_path
        if group != index >> 3:
            upper_path = _collect_siblings(self._upper_levels, index >> 3)
            self._cached_upper_path = index >> 3, upper_path
        return _collect_siblings(self._lower_levels, index) + upper_path

    def paths(self, indexes: Sequence[int]) -> list[tuple[bytes, ...]]:
        """Return the inclusion paths of many leaves. This is fastest in ascending order."""
        return list(map(self.path, indexes))


def _collect_siblings(levels: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the sibling hashes on the path upwards from node `index` of the lowest level."""
    siblings = []
    for level in levels:
        offset = 32 * (index ^ 1)
        if offset < len(level):  # the last node of an odd-sized level has no sibling
            siblings.append(level[offset : offset + 32])
        index >>= 1
    return tuple(siblings)


def merkle_root(leaf_hashes: Sequence[bytes]) -> bytes:
    """Return the 32-byte Merkle root of `leaf_hashes` without storing the tree."""
    level = b"".join(leaf_hashes)
    invariant(len(level) == 32 * len(leaf_hashes), "a leaf hash is not 32 bytes")
    while len(level) > 32:
        level = level_above(level)
    return level or EMPTY_ROOT


class MerkleProver:
    """A base class that computes roots and proofs from the hashes of complete subtrees.

    `Log` stores those hashes in memory, and `TileLog` reads them from tiles.
    """

    __slots__ = ("size",)
    size: int

    def _subtree_root(self, depth: int, position: int) -> bytes:
        """Return the root of the complete subtree of 2^depth leaves from position·2^depth."""
        raise NotImplementedError

    def root(self, size: int | None = None) -> bytes:
        """Return the root over the first `size` leaves, or over all leaves by default."""
        size = self.size if size is None else size
        invariant(
            0 <= size <= self.size,
            "the requested size exceeds the log's size",
            size=size,
            have=self.size,
        )
        return self._range_root(0, size)

    def peaks(self, size: int) -> bytes:
        """Return the concatenated roots of the complete subtrees of the first `size` leaves,
        largest first.
        """
        invariant(0 <= size <= self.size, "tree size out of range", size=size)
        return b"".join(
            [
                self._subtree_root(depth, first_leaf >> depth)
                for first_leaf, depth in _split_into_subtrees(0, size)
            ]
        )

    def path(self, index: int, size: int) -> tuple[bytes, ...]:
        """Return the inclusion path of leaf `index` in the tree of the first `size` leaves, leaf
        upwards.
        """
        invariant(0 <= index < size <= self.size, "leaf index out of range", index=index, size=size)
        path = []
        start, end = 0, size
        while end - start > 1:
            middle = start + _split_point(end - start)
            if index < middle:
                path.append(self._range_root(middle, end))
                end = middle
            else:
                path.append(self._range_root(start, middle))
                start = middle
        return tuple(reversed(path))

    def consistency_proof(self, size1: int, size2: int) -> tuple[bytes, ...]:
        """Return the consistency proof between two tree sizes (RFC 6962, section 2.1.2).

        Requires 1 ≤ size1 ≤ size2 ≤ `size`.
        """
        invariant(
            1 <= size1 <= size2 <= self.size,
            "invalid tree sizes for a consistency proof",
            size1=size1,
            size2=size2,
        )
        proof = []
        start, end = 0, size2
        is_old_root = True
        while size1 != end:
            middle = start + _split_point(end - start)
            if size1 <= middle:
                proof.append(self._range_root(middle, end))
                end = middle
            else:
                proof.append(self._range_root(start, middle))
                start = middle
                is_old_root = False
        if not is_old_root:
            proof.append(self._range_root(start, end))
        return tuple(reversed(proof))

    def _range_root(self, start: int, end: int) -> bytes:
        """Return the root over leaves `start` to `end - 1`.

        `start` must be a multiple of a power of two that is at least the range's width.
        """
        root = b""
        for first_leaf, depth in reversed(_split_into_subtrees(start, end)):
            peak = self._subtree_root(depth, first_leaf >> depth)
            root = node_hash(peak, root) if root else peak
        return root or EMPTY_ROOT


class Log(MerkleProver):
    """An append-only Merkle tree that stores complete subtrees, at 64 bytes per leaf.

    Appending costs one hash on average. Roots, paths and consistency proofs for any size up to the
    current one cost O(log n) hashes. After pruning, only sizes and leaves from `begin` onwards are
    available.
    """

    __slots__ = ("_levels", "_root", "begin")

    def __init__(
        self, leaf_hashes: Iterable[bytes] = (), begin: int = 0, peaks: bytes = b""
    ) -> None:
        """Create an append-only Merkle tree, optionally resuming after a pruned prefix of leaves.

        `begin` is the number of pruned leaves, and `peaks` holds the roots of their complete
        subtrees, as returned by `Log.peaks`.
        """
        initial_peaks = Peaks(begin, peaks)
        level_count = max(1, begin.bit_length())
        self._levels = [
            bytearray(initial_peaks.subtree_root_at_depth(depth)) for depth in range(level_count)
        ]
        self._root: bytes | None = None
        self.begin = self.size = begin
        for leaf in leaf_hashes:
            self.append(leaf)

    def append(self, leaf: bytes) -> None:
        """Append a 32-byte leaf hash."""
        invariant(len(leaf) == 32, "a leaf hash is not 32 bytes", got=len(leaf))
        self._levels[0] += leaf
        self.size += 1
        self._root = None
        depth, count = 0, self.size
        while count & 1 == 0:
            depth, count = depth + 1, count >> 1
            if depth == len(self._levels):
                self._levels.append(bytearray())
            self._levels[depth] += sha256(b"\x01" + self._levels[depth - 1][-64:]).digest()

    def extend(self, leaves: bytes) -> None:
        """Append concatenated leaf hashes, which is faster than appending each."""
        invariant(len(leaves) % 32 == 0, "a leaf hash is not 32 bytes")
        depth, nodes = 0, leaves
        while nodes:
            if depth == len(self._levels):
                self._levels.append(bytearray())
            level = self._levels[depth]
            unpaired_node = bytes(level[-32:]) if self.size >> depth & 1 else b""
            level += nodes
            children = unpaired_node + nodes
            nodes = level_above(children[: len(children) - len(children) % 64])
            depth += 1
        self.size += len(leaves) // 32
        self._root = None

    def peaks(self, size: int) -> bytes:
        invariant(self.begin <= size, "tree size out of range", size=size)
        return super().peaks(size)

    def prune(self, begin: int) -> None:
        """Prune the first `begin` leaves, keeping only the roots of their complete subtrees."""
        invariant(self.begin <= begin <= self.size, "pruning position out of range", begin=begin)
        for depth, level in enumerate(self._levels):
            del level[
                : 32
                * (_first_retained_index(begin, depth) - _first_retained_index(self.begin, depth))
            ]
        self.begin = begin

    def leaf(self, index: int) -> bytes:
        invariant(
            self.begin <= index < self.size, "leaf index out of range", index=index, size=self.size
        )
        return self._subtree_root(0, index)

    def nodes(self, depth: int, start: int, count: int) -> bytes:
        """Return the concatenated roots of `count` subtrees of 2^depth leaves, from subtree
        `start`.

        This is the content of a tile.
        """
        invariant(
            start + count <= self.size >> depth,
            "the requested subtrees extend past the end of the log",
            depth=depth,
            end=start + count,
        )
        offset = start - _first_retained_index(self.begin, depth)
        invariant(offset >= 0, "the requested subtrees have been pruned", depth=depth, start=start)
        return bytes(self._levels[depth][32 * offset : 32 * (offset + count)])

    def root(self, size: int | None = None) -> bytes:
        """Return the root over the first `size` leaves, or over all leaves by default."""
        if size is None or size == self.size:
            if self._root is None:
                self._root = self._range_root(0, self.size)
            return self._root
        return super().root(size)

    def root_after_append(self, pending: Sequence[bytes]) -> bytes:
        """Return the root that the log would have after appending `pending`, without modifying it.

        This is used for pipelined blocks that are not final yet.
        """
        # A maximal complete subtree is the last node of its level.
        size, levels = self.size, self._levels
        depths = reversed(range(size.bit_length()))
        extended = _PeakStack([bytes(levels[depth][-32:]) for depth in depths if size >> depth & 1])
        extended.size = size
        for leaf in pending:
            extended.append(leaf)
        return extended.root()

    def _subtree_root(self, depth: int, position: int) -> bytes:
        return self.nodes(depth, position, 1)


def _first_retained_index(begin: int, depth: int) -> int:
    """Return the index of the first node at one tree level that is kept when old leaves are pruned.

    `begin` is the number of pruned leaves. A node at level `depth` covers 2^depth leaves.
    """
    return begin >> depth & ~1


class Peaks:
    """An append-only Merkle tree that stores only the roots of its maximal complete subtrees.

    It needs 32 bytes for each set bit of its size.
    """

    __slots__ = ("_roots_by_depth", "size")

    def __init__(self, size: int = 0, peak_hashes: bytes = b"") -> None:
        """Restore a Merkle tree of `size` leaves from the concatenated roots of its complete
        subtrees.

        `joined()` returns the roots in this form.
        """
        invariant(
            len(peak_hashes) == 32 * size.bit_count(),
            "the number of subtree roots does not match the tree size",
            size=size,
        )
        # Each set bit of the size corresponds to one complete subtree.
        depths = [depth for depth in range(size.bit_length()) if size >> depth & 1]
        self._roots_by_depth = {
            depth: peak_hashes[32 * index : 32 * index + 32]
            for index, depth in enumerate(reversed(depths))
        }
        """The root of the maximal complete subtree of 2^depth leaves, by depth."""
        self.size = size

    def subtree_root_at_depth(self, depth: int) -> bytes:
        """Return the stored root of the complete subtree with 2^depth leaves, or b"" if none."""
        return self._roots_by_depth.get(depth, b"")

    def to_bytes(self) -> bytes:
        """Return the concatenated subtree roots, largest subtree first."""
        return b"".join(
            [self._roots_by_depth[depth] for depth in sorted(self._roots_by_depth, reverse=True)]
        )

    def extend(self, leaf_hashes: Sequence[bytes]) -> None:
        """Append 32-byte leaf hashes, at a cost of one hash per leaf."""
        level = b"".join(leaf_hashes)
        depth = 0
        invariant(len(level) == 32 * len(leaf_hashes), "a leaf hash is not 32 bytes")
        while level:
            level = self._roots_by_depth.pop(depth, b"") + level
            if len(level) & 32:
                self._roots_by_depth[depth], level = level[-32:], level[:-32]
            level = level_above(level)
            depth = depth + 1
        self.size += len(leaf_hashes)

    def root(self) -> bytes:
        root = b""
        for depth in sorted(self._roots_by_depth):
            root = (
                node_hash(self._roots_by_depth[depth], root)
                if root
                else self._roots_by_depth[depth]
            )
        return root or EMPTY_ROOT


class _PeakStack:
    """The roots of a log's maximal complete subtrees, largest first."""

    __slots__ = ("_peaks", "size")

    def __init__(self, peaks: Iterable[bytes]) -> None:
        self._peaks = list(peaks)
        self.size = 0

    def append(self, leaf: bytes) -> None:
        count = self.size = self.size + 1
        while count & 1 == 0:
            leaf = node_hash(self._peaks.pop(), leaf)
            count = count >> 1
        self._peaks.append(leaf)

    def root(self) -> bytes:
        root = b""
        for peak in reversed(self._peaks):
            root = node_hash(peak, root) if root else peak
        return root or EMPTY_ROOT


def _split_point(width: int) -> int:
    """Return the largest power of two that is less than `width`, which must be at least 2."""
    return 1 << ((width - 1).bit_length() - 1)


def _split_into_subtrees(start: int, end: int) -> list[tuple[int, int]]:
    """Split leaves `start` to `end - 1` into complete subtrees as (first leaf, depth), largest
    first.
    """
    spans = []
    while start < end:
        depth = (end - start).bit_length() - 1
        spans.append((start, depth))
        start += 1 << depth
    return spans


def verify_inclusion(
    leaf: bytes, index: int, size: int, path: Sequence[bytes], root: bytes
) -> bool:
    """Return whether `path` proves leaf hash `leaf` at `index` under `root` (RFC 9162, 2.1.3.2)."""
    if not (0 <= index < size <= SIZE_MAX and _are_hashes(leaf, root, *path)):
        return False
    node, last_node = index, size - 1
    computed_root = leaf
    for sibling in path:
        if last_node == 0:
            return False
        if node & 1 or node == last_node:
            computed_root = node_hash(sibling, computed_root)
            while not node & 1 and node:
                node, last_node = node >> 1, last_node >> 1
        else:
            computed_root = node_hash(computed_root, sibling)
        node, last_node = node >> 1, last_node >> 1
    return last_node == 0 and computed_root == root


def compute_root_from_path(leaf: bytes, index: int, path: Sequence[bytes]) -> bytes | None:
    """Compute the root from a leaf hash, its index and its path, or return None if the path is
    invalid.

    No tree size is needed, because the siblings are on the same sides in every tree where this leaf
    has a path of this length. An unsigned size could therefore be wrong without being detected, so
    block proofs do not include one. Use `verify_inclusion` when the size is signed.
    """
    if not (0 <= index <= SIZE_MAX and _are_hashes(leaf, *path)):
        return None
    node = index
    computed_root = leaf
    for siblings_left in range(len(path), 0, -1):
        sibling = path[-siblings_left]
        if not node & 1 and node.bit_count() < siblings_left:
            computed_root = node_hash(computed_root, sibling)
        elif node:
            # On the right edge, only left siblings remain, and an even node moves up without one.
            trailing_zeros = (node & -node).bit_length() - 1
            node >>= trailing_zeros
            computed_root = node_hash(sibling, computed_root)
        else:
            return None
        node >>= 1
    return computed_root if node == 0 else None


def verify_consistency(
    size1: int, size2: int, root1: bytes, root2: bytes, proof: Sequence[bytes]
) -> bool:
    """Return whether the tree with `root1` is a prefix of the tree with `root2` (RFC 9162,
    2.1.4.2).
    """
    if not 1 <= size1 <= size2 <= SIZE_MAX:
        return False
    if size1 == size2:
        # nothing is hashed, so the roots' length does not matter
        return root1 == root2 and not proof
    if not _are_hashes(root1, root2, *proof):
        return False
    is_power_of_two = size1 & (size1 - 1) == 0
    hashes = [root1, *proof] if is_power_of_two else list(proof)
    if not hashes:
        return False
    node, last_node = size1 - 1, size2 - 1
    while node & 1:
        node, last_node = node >> 1, last_node >> 1
    computed_root1 = computed_root2 = hashes[0]
    for sibling in hashes[1:]:
        if last_node == 0:
            return False
        if node & 1 or node == last_node:
            computed_root1 = node_hash(sibling, computed_root1)
            computed_root2 = node_hash(sibling, computed_root2)
            while not node & 1 and node:
                node, last_node = node >> 1, last_node >> 1
        else:
            computed_root2 = node_hash(computed_root2, sibling)
        node, last_node = node >> 1, last_node >> 1
    return last_node == 0 and computed_root1 == root1 and computed_root2 == root2


def _are_hashes(*values: bytes) -> bool:
    return all(len(value) == 32 for value in values)
