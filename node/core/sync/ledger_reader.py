"""Serves client reads, with proofs, from the certified ledger. Non-final blocks are never visible.

The Merkle trees of the most recent blocks are cached, and older ones are rebuilt from the stored
block on demand. A block that was certified through a descendant is proven against that descendant's
history root.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256

from msgspec import Raw
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import LEVEL_KEY, level_in
from tallystick.contracts.state import Account
from tallystick.network.proofs.checkpoints import FORMAT, KEPT, CheckpointDocument, note_of
from tallystick.network.proofs.equivocation_file import EvidenceFile
from tallystick.network.proofs.hold_records import waiting_codec, waiting_key
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.pending_records import PENDING_RECORD, PendingRecord, pending_key
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import (
    BLOCK_PROOF,
    BUNDLE,
    OUTCOME,
    Anchor,
    BlockProof,
    BundleItem,
    EpochStep,
    Outcome,
    Receipt,
    is_outcome_v2,
    item_of,
    receipt_of,
)
from tallystick.network.proofs.signed_notes import Note
from tallystick.network.proofs.state_map import blind_of
from tallystick.network.proofs.state_records import FORMAT as RECORD_FORMAT
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import BodyId, Height, Link
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord, ended_in, findings_on
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.non_inclusion import Absences, Finish
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.sync.block_outlines import body_ids_of
from tallystick.node.core.sync.block_ranges import incoming_batches_from, run_from
from tallystick.node.core.sync.evidence_store import stored_evidence

BLOCKS_REMEMBERED = 16
"""Number of recent blocks whose Merkle trees are cached. Most receipt requests are for recent
blocks.
"""


@dataclass(frozen=True, slots=True)
class Location:
    height: Height
    index: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class BlockView:
    header: Header
    result: Result
    certificate: Certificate
    body_ids: tuple[BodyId, ...]
    bodies: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class _Proven:
    """A block with its Merkle trees and its proof."""

    record: BlockRecord
    transactions: Tree
    outcomes: Tree
    proof: BlockProof
    encoded_proof: Raw
    """`proof` as it appears in every bundle of this block."""


class LedgerReader:
    """Read access to one node's certified ledger. Any method may raise `Refused(NOT_FOUND)`."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._newest: dict[int, tuple[BlockRecord, Tree, Tree]] = {}
        """The most recent blocks by height, each with the Merkle trees of its transactions and
        outcomes.
        """
        self._proven: dict[int, _Proven] = {}
        self._absences = Absences(ledger)
        self._steps: list[EpochStep] = []
        """The epoch transitions since genesis, loaded on demand."""

    def remember(self, layer: Layer) -> None:
        """Cache a newly final block and its Merkle trees, because clients are about to request its
        receipts.

        The remaining execution data, about 4 kB per payment, is not kept.
        """
        record = present(layer.record, "attempted to cache a block that is not final")
        self._newest[layer.header.height] = record, layer.transactions, layer.outcomes
        for table in (self._newest, self._proven):
            while len(table) > BLOCKS_REMEMBERED:
                del table[next(iter(table))]

    @property
    def height(self) -> int:
        return self._ledger.height

    @property
    def time_ms(self) -> int:
        return self._ledger.time_ms

    @property
    def link(self) -> Link:
        return self._ledger.link

    @property
    def level(self) -> int:
        """The protocol level under which the next block is executed."""
        return level_in(self._ledger.state.record(LEVEL_KEY)).number

    @property
    def state_root(self) -> bytes:
        return self._ledger.state.root

    @property
    def chain(self) -> int:
        return self._ledger.chain

    def account(self, account: bytes, /) -> Account | None:
        return self._ledger.account(account)

    @property
    def netting_totals(self) -> Mapping[tuple[str, str], int]:
        """Totals since startup, by asset and "passes", "steps", "settled" or "unsettled"."""
        return self._ledger.state.netting_totals

    @property
    def may_need_assessments(self) -> bool:
        """False only if no limit row needs a score, a screening or a monitoring result."""
        return self._ledger.state.records.may_need_assessments

    def written_height(self, account: bytes, /) -> int:
        """Return the height of the block that last changed an existing account."""
        return present(self._ledger.state.accounts.row(account), "no such account").height

    def record(self, key: bytes, /) -> bytes | None:
        return self._ledger.state.record(key)

    def pending(self, account: bytes, payment_id: bytes, /) -> PendingRecord | None:
        """Return the record of an instruction that is pending or has recently ended, or of a held
        `Payment` that the pruner carried over. Return None if there is neither.
        """
        payer = self._ledger.account(account)
        if payer is None or not payer.began:
            return None
        value = self.record(pending_key(payer.participant, account, payment_id))
        value = value or self._ledger.rows.get(schema.CARRIED + account + payment_id)
        if value is None:
            return None
        record = PENDING_RECORD.decode_own(value)
        # A payment that was carried over from an outline has no bytes, but the state has them.
        held = (
            None
            if record.instruction
            else self.record(waiting_key(payer.participant, record.digest))
        )
        if held is None:
            return record
        return replace(record, instruction=waiting_codec(held).decode_own(held).payment)

    def proven(self, key: bytes, /) -> ProvenRecord:
        """Return the ledger state entry stored under `key` with a Merkle proof, or a proof that
        there is no such entry, as of the last final block.
        """
        ledger, value, blind = self._ledger, None, ZERO
        if not key.startswith(ACCOUNT_KEY):
            value = ledger.state.record(key)
        elif row := ledger.state.accounts.row(key.removeprefix(ACCOUNT_KEY)):
            value, blind = row.value, blind_of(row.seed, row.height)
        state, block = (
            ledger.state.map.prove(sha256(key).digest()),
            self._proof_of(ledger.height).proof,
        )
        return ProvenRecord(RECORD_FORMAT, 1, key, value, blind, state, block)

    def absence(
        self, account: bytes, payment_id: bytes, digest: bytes, valid_until_ms: int, /
    ) -> Finish:
        """Return a function that builds the proof that `digest` was never ordered. The function is
        slow, so call it on another thread.
        """
        block = self._proof_of(self._ledger.height).proof
        return self._absences.prove(account, payment_id, digest, valid_until_ms, block)

    def locate(self, account: bytes, payment_id: bytes, /) -> Location | None:
        """Find a payment by its account and idempotency key, and return the block height and index
        of its latest outcome. Return None if the key is unused.
        """
        state = self._ledger.state
        place = state.place_of(account + payment_id)
        if place is None:  # the payment's first block may have been pruned before it ended
            record = self.pending(account, payment_id)
            ended = None if record is None else state.place_ended(record.digest)
            return Location(Height(ended[0]), ended[1], record.digest) if record and ended else None
        digest, *ordered = place
        height, index = state.place_ended(digest) or ordered
        return Location(Height(height), index, digest)

    def check_known(self, valid_until_ms: int | None, /) -> None:
        """Raise `Refused(BELOW_SNAPSHOT)` if a transaction that was not found may be in a block
        that this node has pruned.

        Without the transaction's deadline, that cannot be ruled out on a pruned node.
        """
        if self._ledger.may_have_forgotten(valid_until_ms or 0):
            raise self._gone(
                f"The transaction is not in any block from height {self._ledger.first} onward, and "
                "this node does not have earlier blocks."
            )

    def locate_body(self, body: bytes, /) -> Location | None:
        """Return the block height and index of a transaction that was rejected without using up its
        idempotency key, or None if there is no such transaction.
        """
        place = self._ledger.state.place_rejected_without_id(body)
        if place is None:
            return None
        outcome = OUTCOME.decode(self._proof_of(place[0]).record.outcomes[place[1]])
        return Location(Height(place[0]), place[1], outcome.digest)

    def at_hand(self, height: int, /) -> bool:
        """Return whether the block's Merkle trees are cached, which makes its receipts cheap to
        build.
        """
        return height in self._proven or height in self._newest

    def receipt(self, height: int, index: int, /) -> Receipt:
        proven = self._proof_of(height)
        if not 0 <= index < len(proven.record.outcomes):
            raise Refused(RejectReason.NOT_FOUND, f"block {height} has no transaction {index}")
        stored = proven.record.bodies
        if index >= len(stored):
            stored += ended_in(proven.record)
        raw = stored[index] if index < len(stored) else b""
        raw = raw or self._from_elsewhere(OUTCOME.decode_own(proven.record.outcomes[index]))
        if not raw:
            raise Refused(
                RejectReason.BELOW_SNAPSHOT,
                height=height,
                whole_from=self._ledger.blocks.whole_from,
            )
        return receipt_of(raw, proven.proof, _item(proven, index))

    def _from_elsewhere(self, outcome: Outcome) -> bytes:
        """Return the transaction of an outcome whose block does not store it, or empty bytes.

        A pending or carried-over payment has a record. Otherwise the block that ordered it may
        have it.
        """
        pending = self.pending(outcome.account, outcome.id)
        if pending is not None and body_id(pending.instruction) == outcome.body_id:
            return pending.instruction
        place = self._ledger.state.place_of(outcome.account + outcome.id)
        if place is None or place[0] != outcome.digest:
            return b""
        ordered = self._ledger.block(place[1])
        raw = b"" if ordered is None else ordered.bodies[place[2]]
        return raw if body_id(raw) == outcome.body_id else b""

    def bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        """Return the encoded `Bundle` of receipts for these transactions of one block. Outcomes are
        copied from storage without being decoded.
        """
        proven = self._proof_of(height)
        record, ordered = proven.record, len(proven.record.bodies)
        bodies = iter(proven.transactions.paths([each for each in indexes if each < ordered]))
        paths = proven.outcomes.paths(indexes)  # checks the indexes
        has_findings = bool(indexes) and is_outcome_v2(record.outcomes[indexes[0]])
        items: list[tuple[object, ...]] = []
        for index, path in zip(indexes, paths, strict=True):
            item = Raw(record.outcomes[index]), next(bodies) if index < ordered else (), path
            if has_findings:
                findings = findings_on(record, index)
                items.append((*item, Raw(findings) if findings else None))
            else:
                items.append(item)
        proof = proven.encoded_proof
        return BUNDLE.encode((proof, items, 2) if has_findings else (proof, items))

    def evidence(self) -> list[EvidenceFile]:
        """Return all of this node's evidence of equivocation, sorted by epoch, signer and position.

        Each item includes the validator sets that lead to its epoch.
        """
        found = stored_evidence(self._ledger.store)
        return [EvidenceFile(each, self._epochs_to(each.epoch)) for each in found]

    def block(self, height: int, /) -> BlockView | None:
        record = self._ledger.block(height)
        if record is None:
            if 0 < height < self._ledger.first:
                raise self._gone(f"Block {height} is no longer stored on this node.")
            return None
        ids = tuple([BodyId(each) for each in body_ids_of(record)])
        return BlockView(record.header, record.result, record.certificate, ids, record.bodies)

    def run(self, first: int, /) -> bytes:
        """Return a range of final blocks from the given height, encoded together with the data
        needed to verify them.

        The result is an encoded `GivenRun`.
        """
        return run_from(self._ledger, first)

    def incoming_batches(self, height: int, after: int, /) -> bytes:
        """Return the encoded findings on incoming payments of block `height`, and of the blocks
        between `after` and it, newest first.
        """
        return incoming_batches_from(self._ledger, height, after)

    def checkpoint(self, height: int | None, /) -> tuple[CheckpointDocument, Note]:
        """Return the quorum-signed ledger checkpoint at the given height, or the latest one if no
        height is given.

        It is returned in two formats: as a document, and as a signed note (the C2SP text format).
        """
        ledger = self._ledger
        if height is None:
            newest = ledger.store.get(schema.CHECKPOINT_NEWEST)
            if newest is None:
                raise Refused(RejectReason.NOT_FOUND, "There is no checkpoint yet.")
            height = int.from_bytes(newest, "big")
        stored = ledger.store.get(schema.at_height(schema.CHECKPOINT, height))
        if stored is None:
            raise Refused(
                RejectReason.NOT_FOUND, f"This node has no checkpoint at height {height}."
            )
        kept = KEPT.decode(stored)
        epoch = kept.checkpoint.statement.epoch
        epochs = self._epochs_to(epoch)
        members = MemberSet.from_genesis(ledger.genesis)
        if epoch:
            members = MemberSet.of(epochs[-1].members, ledger.genesis.engine)
        document = CheckpointDocument(FORMAT, 1, kept.checkpoint, epochs)
        return document, note_of(kept, ledger.genesis, members)

    def consistency(self, first: int, second: int, /) -> tuple[bytes, bytes, tuple[bytes, ...]]:
        """Return the Merkle roots of the block history at two heights, and a consistency proof that
        the earlier history is a prefix of the later one.
        """
        history, final = self._ledger.blocks.history, self._ledger.height
        if not 0 <= first <= second <= final:
            raise Refused(
                RejectReason.NOT_FOUND,
                f"Heights must be in ascending order and between 0 and {final}.",
            )
        if first + 1 < history.begin:
            raise self._gone(
                f"This node has consistency proofs only from height {history.begin - 1} onward."
            )
        sizes = first + 1, second + 1
        return history.root(sizes[0]), history.root(sizes[1]), history.consistency(*sizes)

    def links(self, first: int, count: int, /) -> bytes:
        """Return up to `count` concatenated 32-byte block hashes, starting at height `first`."""
        ledger = self._ledger
        if not 0 <= first <= ledger.height:
            raise Refused(
                RejectReason.NOT_FOUND, f"The height must be between 0 and {ledger.height}."
            )
        if first < ledger.blocks.history.begin:
            raise self._gone(f"This node has block hashes only from height {ledger.first} onward.")
        heights = range(first, min(first + count, ledger.height + 1))
        rows = [ledger.store.get(schema.at_height(schema.LINK, height)) for height in heights]
        return b"".join(
            [present(row, "the hash of a final block is missing from the database") for row in rows]
        )

    def _proof_of(self, height: int) -> _Proven:
        if 0 < height < self._ledger.first:  # even if it is still cached
            raise self._gone(f"Block {height} is no longer stored on this node.")
        known = self._proven.get(height)
        if known is not None:
            return known
        found = self._newest.get(height) or self._stored(height)
        proof = self._block_proof(found[0])
        proven = _Proven(*found, proof, Raw(BLOCK_PROOF.encode(proof)))
        if len(self._proven) >= 4 * BLOCKS_REMEMBERED:
            self._proven.clear()
        self._proven[height] = proven
        return proven

    def _stored(self, height: int) -> tuple[BlockRecord, Tree, Tree]:
        record = self._ledger.block(height)
        if record is None:
            raise Refused(RejectReason.NOT_FOUND, f"there is no block {height}")
        return record, Tree(body_ids_of(record)), Tree(leaf_hashes(record.outcomes))

    def _block_proof(self, record: BlockRecord) -> BlockProof:
        certificate, height = record.certificate, record.header.height
        epochs = self._epochs_to(record.header.epoch)
        if certificate.height == height:
            return BlockProof(record.header, record.result, certificate, None, epochs)
        above = present(
            self._ledger.block(certificate.height),
            "the descendant that certifies this block is missing from the database",
            height=height,
        )
        path = self._ledger.blocks.history.path(height, certificate.height)
        anchor = Anchor(above.header, above.result, path)
        return BlockProof(record.header, record.result, certificate, anchor, epochs)

    def _epochs_to(self, epoch: int) -> tuple[EpochStep, ...]:
        """Return the validator set changes from genesis up to `epoch`."""
        while len(self._steps) < epoch:
            self._steps.append(self._ledger.step_to(len(self._steps) + 1))
        return tuple(self._steps[:epoch])

    def _gone(self, what: str) -> Refused:
        return Refused(
            RejectReason.BELOW_SNAPSHOT, f"{what} Try another node.", first=self._ledger.first
        )


def _item(proven: _Proven, index: int) -> BundleItem:
    ordered = index < len(proven.record.bodies)
    paths = proven.transactions.path(index) if ordered else (), proven.outcomes.path(index)
    return item_of(proven.record.outcomes[index], *paths, findings_on(proven.record, index))
