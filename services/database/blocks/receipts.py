"""Builds the receipt of any past payment from the stored blocks, without contacting a node.

    receipt = receipt_at(connection, Place(48_210, 17))

The receipts are the same as a node's. A block that is not the last of its range is proven through
the last block's history tree, as a node does for blocks that were certified together.
"""

from collections.abc import Callable
from functools import partial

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
    load_stored_range,
    load_validator_set_changes,
)
from tallystick.services.database.blocks.stored_range import StoredRange
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.tables.gaps import is_carried
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS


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
        self._cached_range: StoredRange | None = None
        self._block: _ProvableBlock | None = None

    def build_receipt(self, place: LedgerPosition) -> Receipt:
        """Return the receipt of the transaction at a position. See `build_receipt_at`."""
        if is_carried(place.position):
            raise _missing_block_error()
        block = self._block
        if block is None or block.proof.header.height != place.height:
            block = self._block = self._load_block(place.height)
        body = block.get_body(place.index)
        if body is None:
            body = self._load_pending_payment(block.get_digest(place.index))
        return block.build_receipt(place.index, body)

    def get_block_proof(self, height: int) -> BlockProof:
        """Return the proof that a block was certified, which all its receipts share."""
        return self._load_block(height).proof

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

    def build_block_proof(self, height: int) -> BlockProof:
        """Return the proof that a stored block was certified."""
        return self._load_block(height).proof

    def _load_block(self, height: int) -> "_ProvableBlock":
        """Load a block with its proof, reusing the last loaded range if it contains the block."""
        stored_range = self._cached_range
        if (
            stored_range is None
            or not stored_range.first <= height <= stored_range.run.blocks[-1].header.height
        ):
            stored_range = self._cached_range = load_stored_range(self._connection, height)
        block_range = stored_range.run
        epoch = block_range.certificate.epoch
        epochs = load_validator_set_changes(
            self._connection, epoch, list_epochs_in_proof(epoch).start
        )
        block = block_range.blocks[height - _first_height(block_range)]
        proof = BlockProof(
            block.header,
            block.result,
            block_range.certificate,
            _build_ancestry_proof(block_range, height),
            epochs,
        )
        return _ProvableBlock(stored_range, height - stored_range.first, proof)


class _ProvableBlock:
    """A block with the Merkle trees of its transactions and outcomes."""

    def __init__(self, stored_range: StoredRange, offset: int, proof: BlockProof) -> None:
        self.proof = proof
        self._block = block = stored_range.run.blocks[offset]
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
            height = self.proof.header.height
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

    def build_receipt(self, index: int, body: bytes) -> Receipt:
        block = self._block
        has_body = index < len(self._block.bodies)
        paths = self._body_path(index) if has_body else (), self._outcome_path(index)
        findings = block.findings[index] if has_body and block.findings else b""
        item = build_bundle_item(block.outcomes[index], *paths, findings)
        return build_receipt(body, self.proof, item)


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
