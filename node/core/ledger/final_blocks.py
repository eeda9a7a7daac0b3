"""This node's chain of final blocks: the latest block, a Merkle tree of all block hashes, and the
height of the oldest stored block.

Old blocks may have been pruned, or never stored if the node joined from a snapshot
(`node.core.ledger.pruning_boundary`).
"""

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.merkle import leaf_hash as tree_leaf
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, compute_link
from tallystick.network.wire.ids import Height, Link
from tallystick.node.core.ledger import pruning_boundary, schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.core.ledger.history_tree import HistoryTree
from tallystick.node.core.ledger.pruning_boundary import PruningBoundary
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.core.ports import HistoryIndex


class FinalBlocks:
    """The chain of blocks up to the last final one."""

    __slots__ = (
        "_rows",
        "certificate",
        "complete_from_height",
        "header",
        "height",
        "history",
        "link",
        "pruning_boundary",
        "time_ms",
    )

    def __init__(self, rows: WriteBuffer, created_ms: int) -> None:
        """Create an empty chain. `created_ms` is the timestamp in the genesis document."""
        self._rows = rows
        self.height = Height(0)
        self.link = Link(bytes(32))
        self.header: Header | None = None
        """The header of the last final block, or None at height 0."""
        self.certificate: Certificate | None = None
        """The certificate of the last final block, or None at height 0."""
        self.time_ms = created_ms
        """The timestamp of the last final block."""
        self.history = HistoryTree(rows)
        """The Merkle tree of all block hashes."""
        self.pruning_boundary = pruning_boundary.load_boundary(rows.store)
        """The pruning boundary, or None if all blocks are stored."""
        self.complete_from_height = pruning_boundary.first_complete_height(rows.store)
        """The lowest height at which blocks are stored with their transactions. It is 1 unless the
        node was pruned or joined from a snapshot.
        """

    @property
    def first(self) -> int:
        """Height of the first stored block."""
        return 1 if self.pruning_boundary is None else self.pruning_boundary.first

    def get(self, height: int) -> BlockRecord | None:
        """Return the final block at `height`, or None if it is not stored on this node."""
        stored = self._rows.get(schema.height_key(schema.BLOCK, height))
        return None if stored is None else BLOCK_RECORD.decode(stored)

    def load(self, final_row: bytes, index: HistoryIndex | None) -> BlockRecord | None:
        """Load the last final block from the database and return it, or return None if the chain
        has no blocks yet.

        `final_row` is the value of the `schema.FINAL` row, which identifies that block. Raises
        `OperationalError` if the stored block hashes do not lead to that block.
        """
        self.height = Height(int.from_bytes(final_row[:8], "big"))
        self.link = Link(final_row[8:40])
        record = self.get(self.height)
        if self.height and record is None:
            raise OperationalError(f"block {self.height} is missing from the database")
        if record is not None:
            self.header = record.header
            self.certificate = record.certificate
            self.time_ms = record.header.time_ms
        hash_matches = record is None or compute_link(record.header, record.result) == self.link
        is_last = self._rows.get(schema.height_key(schema.LINK, self.height + 1)) is None
        if not (hash_matches and is_last and self._load_history(index)):
            raise OperationalError("the stored block hashes do not match the last final block")
        return record

    def _load_history(self, index: HistoryIndex | None) -> bool:
        """Load the history tree, rebuilding a wrong index. Return whether the tree is correct."""
        self.history = self._build_history(index)
        if index is not None and not self._is_history_certified():
            index.discard()
            self.history = self._build_history(index)
        return self._is_history_certified()

    def _build_history(self, index: HistoryIndex | None) -> HistoryTree:
        history = HistoryTree(self._rows, self.pruning_boundary)
        history.load(self.height + 1, index)
        return history

    def _is_history_certified(self) -> bool:
        """Return whether the tree has the hashes that the last block commits to, and its own."""
        history = self.history
        if self.header is None or history.begin > self.height:  # genesis, or a state snapshot
            return history.size == self.height + 1
        last_hash = self._rows.get(schema.height_key(schema.LINK, self.height))
        return last_hash == self.link and history.root(self.height) == self.header.history_root

    def initialize(self, block_hash: Link) -> None:
        """Initialize a new chain at height 0."""
        self.link = block_hash
        self.history.append(tree_leaf(block_hash))

    def append(self, block_hash: Link, header: Header, certificate: Certificate) -> None:
        """Append the next final block."""
        self.history.append(tree_leaf(block_hash))
        self.height, self.link, self.header = Height(header.height), block_hash, header
        self.certificate, self.time_ms = certificate, header.time_ms

    def advance_pruning_boundary(self, boundary: PruningBoundary) -> None:
        """Record that the blocks up to the given boundary are being pruned from the database."""
        self.pruning_boundary = boundary
        self.history.prune(boundary.first, boundary.peaks)
        self.complete_from_height = max(self.complete_from_height, boundary.first)
