"""Builds the receipt of any past payment from the stored blocks, without contacting a node.

    receipt = receipt_at(connection, Place(48_210, 17))

The receipts are the same as a node's. A block that is not the last of its range is proven through
the last block's history tree, as a node does for blocks that were certified together.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from msgspec.structs import replace
from sqlalchemy import Connection, select

from tallystick.network.proofs.block_range import BlockRange
from tallystick.network.proofs.epoch_steps import list_epochs_in_proof
from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.receipts import (
    OUTCOME,
    Anchor,
    BlockProof,
    Receipt,
    build_bundle_item,
    build_receipt,
)
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.blocks.block_ranges import (
    load_validator_set_changes,
    read_encoded_range,
)
from tallystick.services.database.blocks.stored_range import StoredRange, decode_range
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.tables.gaps import is_carried
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS

_CACHED_MAX: Final = 2
"""Number of decoded ranges, and of blocks, that outlive their builders. A wallet requests each
receipt separately, so a block of n payments would otherwise be decoded and hashed n times.
"""


def build_receipt_at(connection: Connection, position: LedgerPosition) -> Receipt:
    """Return the receipt of the transaction at a position. Raises `Refused(NOT_FOUND)` if there is
    none.
    """
    return ReceiptBuilder(connection).build_receipt(position)


class ReceiptBuilder:
    """Builds many receipts efficiently by caching the current block. Request them in ledger
    order.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._encoded_range, self._range_heights = b"", range(0)
        self._current: tuple[_ProvableBlock, BlockProof] | None = None

    def build_receipt(self, place: LedgerPosition) -> Receipt:
        """Return the receipt of the transaction at a position. See `build_receipt_at`."""
        if is_carried(place.position):
            raise _missing_block_error()
        block, proof = self._load_block(place.height)
        body = block.get_body(place.index)
        if body is None:
            body = self._load_pending_payment(block.get_digest(place.index))
        return block.build_receipt(place.index, body, proof)

    def get_block_proof(self, height: int) -> BlockProof:
        """Return the proof that a block was certified, which all its receipts share."""
        _, proof = self._load_block(height)
        return proof

    def _load_pending_payment(self, digest: bytes) -> bytes:
        """Return the signed bytes of the payment with this digest, which was once pending."""
        current_generation = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
        generation = self._connection.execute(current_generation).scalar_one()
        bodies = define_generation_tables(generation).pending.bodies.c
        body: bytes | None = self._connection.scalar(
            select(bodies.body).where(bodies.digest == digest)
        )
        if body is None:
            raise _missing_block_error()
        return body

    def _load_block(self, height: int) -> tuple["_ProvableBlock", BlockProof]:
        """Load a block with its proof, reusing the last loaded range if it contains the block."""
        if self._current is not None and self._current[1].header.height == height:
            return self._current
        if height not in self._range_heights:
            self._encoded_range = read_encoded_range(self._connection, height)
            stored_range = _decode_range(self._encoded_range)
            self._range_heights = range(stored_range.first, stored_range.last + 1)
        block = _decode_block(self._encoded_range, height)
        epoch = block.proof_without_epochs.certificate.epoch
        epochs = load_validator_set_changes(
            self._connection, epoch, list_epochs_in_proof(epoch).start
        )
        self._current = block, replace(block.proof_without_epochs, epochs=epochs)
        return self._current


_decode_range: Final = lru_cache(maxsize=_CACHED_MAX)(decode_range)


@lru_cache(maxsize=_CACHED_MAX)
def _decode_block(encoded_range: bytes, height: int) -> "_ProvableBlock":
    """Return a block of a stored range. The cache's key is the content, so it is never stale."""
    return _ProvableBlock(_decode_range(encoded_range), height)


class _ProvableBlock:
    """A block with the Merkle trees of its transactions and outcomes. Threads share it."""

    def __init__(self, stored_range: StoredRange, height: int) -> None:
        offset, block_range = height - stored_range.first, stored_range.run
        self._block = block = block_range.blocks[offset]
        anchor = _build_ancestry_proof(block_range, height)
        self.proof_without_epochs = BlockProof(
            block.header, block.result, block_range.certificate, anchor, ()
        )
        self._feed_block = None if stored_range.page is None else stored_range.page.blocks[offset]
        paths: list[Callable[[int], tuple[bytes, ...]]]
        if stored_range.gaps is None:
            paths = [Tree(leaf_hashes(leaves)).path for leaves in (block.bodies, block.outcomes)]
        else:
            paths = [
                partial(tree.path, size=tree.size)
                for tree in stored_range.build_pruned_trees(offset)
            ]
        self._body_path, self._outcome_path = paths

    def get_body(self, index: int) -> bytes | None:
        """Return the signed transaction at this index of the block.

        Return None if the index holds only the final outcome of a transaction from an earlier
        block, such as a held payment. A feed has the transaction of every outcome.
        """
        if not 0 <= index < len(self._block.outcomes):
            height = self._block.header.height
            raise Refused(
                RejectReason.NOT_FOUND, f"Block {height} has no transaction at index {index}."
            )
        if not self._block.outcomes[index]:
            raise Refused(RejectReason.WRONG_SHARD)
        if self._feed_block is not None:
            return self._feed_block.find_transaction(index)
        return self._block.bodies[index] if index < len(self._block.bodies) else None

    def get_digest(self, index: int) -> bytes:
        """Return the digest of the transaction whose outcome is at this index of the block."""
        return OUTCOME.decode_trusted(self._block.outcomes[index]).digest

    def build_receipt(self, index: int, body: bytes, proof: BlockProof) -> Receipt:
        block = self._block
        has_body = index < len(self._block.bodies)
        paths = self._body_path(index) if has_body else (), self._outcome_path(index)
        findings = block.findings[index] if has_body and block.findings else b""
        item = build_bundle_item(block.outcomes[index], *paths, findings)
        return build_receipt(body, proof, item)


def _missing_block_error() -> Refused:
    """Return a refusal that is not NOT_FOUND, which a client would take for an unused id."""
    message = "The books are incomplete: this payment began in a block that they lack."
    return Refused(RejectReason.NOT_READY, message)


def _first_height(block_range: BlockRange) -> int:
    return block_range.blocks[0].header.height


def _build_ancestry_proof(block_range: BlockRange, height: int) -> Anchor | None:
    """Return a Merkle proof that a block is an ancestor of the last block in its range, which
    carries the quorum certificate. Return None for the last block itself.
    """
    last_block = block_range.blocks[-1]
    size = last_block.header.height
    if height == size:
        return None
    links = [compute_link(block.header, block.result) for block in block_range.blocks[:-1]]
    history = Log(
        [leaf_hash(link) for link in links], _first_height(block_range), block_range.peaks
    )
    return Anchor(last_block.header, last_block.result, history.path(height, size))
