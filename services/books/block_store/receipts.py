"""Builds the receipt of any past payment from the stored blocks, without contacting a node.

    receipt = receipt_at(connection, Place(48_210, 17))

The receipts are the same as a node's. A block that is not the last of its range is proven through
the last block's history tree, as a node does for blocks that were certified together.
"""

from collections.abc import Callable
from functools import partial

from sqlalchemy import Connection, select

from tallystick.network.proofs.block_range import BlockRun
from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.receipts import (
    OUTCOME,
    Anchor,
    BlockProof,
    Receipt,
    item_of,
    receipt_of,
)
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.block_store.block_ranges import epoch_steps_to, load_stored
from tallystick.services.books.block_store.stored_range import StoredRange
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.tables import GENERATIONS, tables_of


def receipt_at(connection: Connection, place: Place) -> Receipt:
    """Return the receipt of the transaction at a position. Raises `Refused(NOT_FOUND)` if there is
    none.
    """
    return ReceiptBuilder(connection).at(place)


class ReceiptBuilder:
    """Builds many receipts efficiently by caching the current block. Request them in ledger
    order.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._stored: StoredRange | None = None
        self._block: _Block | None = None

    def at(self, place: Place) -> Receipt:
        """Return the receipt of the transaction at a position. See `receipt_at`."""
        block = self._block
        if block is None or block.proof.header.height != place.height:
            block = self._block = self._opened(place.height)
        ordered = block.ordered(place.index)
        if ordered is not None:
            return block.receipt(place.index, ordered)
        began = self._began_at(block.digest_of(place.index))
        return block.receipt(place.index, self._body(began))

    def block_proof(self, height: int) -> BlockProof:
        """Return the proof that a block was certified, which all its receipts share."""
        return self._opened(height).proof

    def _began_at(self, digest: bytes) -> Place:
        """Return the position at which the held payment with this digest was first ordered."""
        current = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
        waits = tables_of(self._connection.execute(current).scalar_one()).waits.c
        began = select(waits.position).where(waits.digest == digest).limit(1)
        return place_at(self._connection.execute(began).scalar_one())

    def _body(self, place: Place) -> bytes:
        """Return the signed bytes of the transaction at this position."""
        run = load_stored(self._connection, place.height).run
        return run.blocks[place.height - _first(run)].bodies[place.index]

    def block(self, height: int) -> BlockProof:
        """Return the proof that a stored block was certified."""
        return self._opened(height).proof

    def _opened(self, height: int) -> "_Block":
        stored = self._stored
        if stored is None or not stored.first <= height <= stored.run.blocks[-1].header.height:
            stored = self._stored = load_stored(self._connection, height)
        run = stored.run
        epochs = epoch_steps_to(self._connection, run.certificate.epoch)
        found = run.blocks[height - _first(run)]
        proof = BlockProof(
            found.header, found.result, run.certificate, _anchor(run, height), epochs
        )
        return _Block(stored, height - stored.first, proof)


class _Block:
    """A block with the Merkle trees of its transactions and outcomes."""

    def __init__(self, stored: StoredRange, offset: int, proof: BlockProof) -> None:
        self.proof = proof
        self._block = block = stored.run.blocks[offset]
        paths: list[Callable[[int], tuple[bytes, ...]]]
        if stored.gaps is None:
            paths = [Tree(leaf_hashes(each)).path for each in (block.bodies, block.outcomes)]
        else:
            paths = [partial(each.path, size=each.size) for each in stored.pruned_trees(offset)]
        self._body_path, self._outcome_path = paths

    def ordered(self, index: int) -> bytes | None:
        """Return the signed transaction at this index of the block.

        Return None if the index holds only the final outcome of a transaction from an earlier
        block, such as a held payment.
        """
        if not 0 <= index < len(self._block.outcomes):
            height = self.proof.header.height
            raise Refused(
                RejectReason.NOT_FOUND, f"Block {height} has no transaction at index {index}."
            )
        if not self._block.outcomes[index]:
            raise Refused(RejectReason.WRONG_SHARD)
        return self._block.bodies[index] if index < len(self._block.bodies) else None

    def digest_of(self, index: int) -> bytes:
        """Return the digest of the transaction whose outcome is at this index of the block."""
        return OUTCOME.decode_own(self._block.outcomes[index]).digest

    def receipt(self, index: int, body: bytes) -> Receipt:
        """Build the receipt for the transaction outcome at this index of the block.

        `body` is the signed transaction.
        """
        block, own = self._block, index < len(self._block.bodies)
        paths = self._body_path(index) if own else (), self._outcome_path(index)
        findings = block.findings[index] if own and block.findings else b""
        item = item_of(block.outcomes[index], *paths, findings)
        return receipt_of(body, self.proof, item)


def _first(run: BlockRun) -> int:
    return run.blocks[0].header.height


def _anchor(run: BlockRun, height: int) -> Anchor | None:
    """Return a Merkle proof that a block is an ancestor of the last block in its range, which
    carries the quorum certificate. Return None for the last block itself.
    """
    last = run.blocks[-1]
    size = last.header.height
    if height == size:
        return None
    links = [link_of(block.header, block.result) for block in run.blocks[:-1]]
    history = Log([leaf_hash(link) for link in links], _first(run), run.peaks)
    return Anchor(last.header, last.result, history.path(height, size))
