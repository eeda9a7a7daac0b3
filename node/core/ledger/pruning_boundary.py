"""The pruning boundary: the highest block that this node has deleted, plus the Merkle hashes needed
to keep proving the chain's history without the deleted blocks.

Pruning advances the boundary (`PruningBoundary`), and a node that joins from a snapshot starts at
another node's boundary. That node need not be trusted, because the next block commits to the
boundary block in `parent_link` and to the history in `history_root`.
`node.maintenance.prune.pruner` decides what may be deleted.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

from msgspec import Meta, Struct

from tallystick.network.proofs.merkle import Peaks, leaf_hash
from tallystick.network.wire.blocks import NO_CHANGE, Header, Result, compute_link
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import Link
from tallystick.node.core.ledger import schema
from tallystick.node.core.ports import Pairs, Store


class PruningBoundary(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The pruning boundary, stored in the `schema.HORIZON` row. An unpruned ledger has no such
    row.
    """

    header: Header
    result: Result
    peaks: Annotated[bytes, Meta(max_length=32 * 64)]
    """The `merkle.Log.peaks` of all block hashes up to and including this block's."""

    @property
    def first(self) -> int:
        """Height of the first stored block."""
        return self.header.height + 1

    @property
    def epoch(self) -> int:
        """The epoch of the first stored block."""
        return self.header.epoch + (self.result.next_epoch != NO_CHANGE)

    @property
    def link(self) -> Link:
        return compute_link(self.header, self.result)

    def find_next_block_error(self, child: Header) -> str | None:
        """Return the reason why `child` is not the block that follows the pruning boundary, or None
        if it is.
        """
        if (child.height, child.parent_link) != (self.first, self.link):
            return "its parent is not the block at the pruning boundary"
        has_all_peaks = len(self.peaks) == 32 * self.first.bit_count()
        if not has_all_peaks or child.history_root != Peaks(self.first, self.peaks).root():
            return "its history root does not match the history at the pruning boundary"
        return None


HORIZON = Codec(PruningBoundary, bytes_max=4 * 1024)


def load_boundary(store: Store) -> PruningBoundary | None:
    """Return the ledger's pruning boundary, or None if it has not been pruned."""
    stored = store.get(schema.HORIZON)
    return None if stored is None else HORIZON.decode(stored)


def first_stored_height(store: Store) -> int:
    """Return the height of the first block that the ledger stores, or will store."""
    boundary = load_boundary(store)
    return 1 if boundary is None else boundary.first


def first_complete_height(store: Store) -> int:
    """Return the lowest height from which this node stores complete blocks. Older blocks are either
    pruned or stored without most of their transactions.
    """
    stored = store.get(schema.COMPLETE_FROM)
    return max(first_stored_height(store), int.from_bytes(stored or b"", "big"))


def first_stored_window_row(store: Store) -> tuple[int, int]:
    """Return how far the index of transactions by deadline has been pruned, or (0, 0) if it has
    never been pruned.

    The index is divided into expiry windows. The result is the window start time in milliseconds
    and the row number of the oldest row that is still stored.
    """
    stored = store.get(schema.WINDOWS_FROM)
    return (0, 0) if stored is None else schema.unpack_window_row(stored)


def advance_boundary(
    boundary: PruningBoundary | None, header: Header, result: Result, links: Sequence[bytes]
) -> PruningBoundary:
    """Return the pruning boundary advanced to the block with this header and result.

    `links` contains every block hash above the old boundary, or from height 0 if there was none, up
    to and including that block's.
    """
    peaks = Peaks() if boundary is None else Peaks(boundary.first, boundary.peaks)
    peaks.extend([leaf_hash(link) for link in links])
    return PruningBoundary(header, result, peaks.to_bytes())


def exclude_reused_ids(
    deletions: Pairs, read_height: int, get_row: Callable[[bytes], bytes | None]
) -> Pairs:
    """Filter a set of pruning deletions so that it does not delete idempotency keys that were
    reused after the set was computed.

    `read_height` is the block height at which `deletions` was computed.
    """

    def is_reused(key: bytes) -> bool:
        row = get_row(key) if key[:1] == schema.TAKEN else None
        if row is None:
            return False
        used_height, _, _ = schema.unpack_position(row, 32)  # the position follows the digest
        return used_height > read_height

    return {key: value for key, value in deletions.items() if not is_reused(key)}
