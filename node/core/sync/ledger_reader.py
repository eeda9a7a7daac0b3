"""Serves client reads, with proofs, from the certified ledger. Non-final blocks are never visible.

The Merkle trees of the most recent blocks are cached, and older ones are rebuilt from the stored
block on demand. A block that was certified through a descendant is proven against that descendant's
history root.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256

from msgspec import Raw
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts.protocol_levels import LEVEL_KEY, decode_level
from tallystick.contracts.state import Account
from tallystick.network.proofs.checkpoints import (
    FORMAT,
    STORED_CHECKPOINT,
    CheckpointDocument,
    to_signed_note,
)
from tallystick.network.proofs.epoch_steps import EpochPage, list_epochs_in_proof, list_page_epochs
from tallystick.network.proofs.equivocation_file import EvidenceFile
from tallystick.network.proofs.hold_records import held_payment_key, select_held_payment_codec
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
    build_bundle_item,
    build_receipt,
    is_outcome_v2,
)
from tallystick.network.proofs.signed_notes import SignedNote
from tallystick.network.proofs.state_map import derive_blinding_salt
from tallystick.network.proofs.state_records import FORMAT as RECORD_FORMAT
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import BodyId, Height, Link
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord, get_ended_payments, get_findings
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.non_inclusion import AbsenceProofBuilder, AbsenceProver
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.sync.block_outlines import get_body_ids
from tallystick.node.core.sync.block_ranges import encode_incoming_findings, run_from
from tallystick.node.core.sync.evidence_store import load_evidence
from tallystick.node.core.sync.feed_builder import FeedBuilder
from tallystick.node.core.sync.feed_index import FeedIndex
from tallystick.node.core.sync.recent_writes import (
    RecentState,
    RecentWrites,
    build_old_height_error,
)

BLOCKS_CACHED = 16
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
class _ProvenBlock:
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
        self._recent_blocks: dict[int, tuple[BlockRecord, Tree, Tree]] = {}
        """The most recent blocks by height, each with the Merkle trees of its transactions and
        outcomes.
        """
        self._proven: dict[int, _ProvenBlock] = {}
        self.recent_writes: RecentWrites | None = None
        """Set on a confidential network, whose validators co-sign reads at recent heights."""
        self._absence_prover = AbsenceProver(ledger)
        self._feed_index = FeedIndex(ledger, self._find_transaction_bytes)
        self._get_epoch_step = lru_cache(2 * bounds.EPOCHS_PROVEN_MAX)(ledger.get_epoch_step)

    def cache_block(self, layer: Layer) -> None:
        """Cache a newly final block and its Merkle trees, because clients are about to request its
        receipts.

        The remaining execution data, about 4 kB per payment, is not kept.
        """
        record = require_present(layer.record, "attempted to cache a block that is not final")
        self._recent_blocks[layer.header.height] = record, layer.transactions, layer.outcomes
        if self.recent_writes is not None:
            self.recent_writes.add_block(layer.header, layer.rows)
        self._feed_index.cache_block(layer)
        for cache in (self._recent_blocks, self._proven):
            while len(cache) > BLOCKS_CACHED:
                del cache[next(iter(cache))]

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
        return decode_level(self._ledger.state.record(LEVEL_KEY)).number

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

    def last_modified_height(self, account: bytes, /) -> int:
        """Return the height of the block that last changed an existing account."""
        return require_present(
            self._ledger.state.accounts.get_row(account), "no such account"
        ).height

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
        record = PENDING_RECORD.decode_trusted(value)
        if record.instruction:
            return record
        # A payment that was carried over from an outline has no bytes, but the state has them.
        held_record = self.record(held_payment_key(payer.participant, record.digest))
        if held_record is None:
            return record
        payment = select_held_payment_codec(held_record).decode_trusted(held_record).payment
        return replace(record, instruction=payment)

    def prove_record(self, key: bytes, /) -> ProvenRecord:
        """Return the ledger state entry stored under `key` with a Merkle proof, or a proof that
        there is no such entry, as of the last final block.
        """
        ledger, value, blind = self._ledger, None, ZERO
        if not key.startswith(ACCOUNT_KEY_PREFIX):
            value = ledger.state.record(key)
        elif row := ledger.state.accounts.get_row(key.removeprefix(ACCOUNT_KEY_PREFIX)):
            value = row.value
            blind = derive_blinding_salt(row.seed, row.height)
        state_proof = ledger.state.map.prove(sha256(key).digest())
        block_proof = self._get_proven_block(ledger.height).proof
        return ProvenRecord(RECORD_FORMAT, 1, key, value, blind, state_proof, block_proof)

    def open_state(self, height: int, /) -> RecentState:
        """Return the state after the last final block or a recent one."""
        return RecentState(self._ledger, self.recent_writes, height)

    def prove_block(self, height: int, /) -> BlockProof:
        return self._get_proven_block(height).proof

    def find_later_epoch_step(self, height: int, /) -> EpochStep | None:
        """Return the validator set change at or after a block, if there is one."""
        epoch = self._ledger.members.epoch
        steps = [self._get_epoch_step(number) for number in (epoch - 1, epoch) if number > 0]
        later_steps = [step for step in steps if step.header.height >= height]
        if len(later_steps) > 1:
            raise build_old_height_error(height)
        return later_steps[0] if later_steps else None

    def prepare_absence_proof(
        self, account: bytes, payment_id: bytes, digest: bytes, valid_until_ms: int, /
    ) -> AbsenceProofBuilder:
        """Return a function that builds the proof that `digest` was never ordered. The function is
        slow, so call it on another thread.
        """
        block_proof = self._get_proven_block(self._ledger.height).proof
        return self._absence_prover.prove(account, payment_id, digest, valid_until_ms, block_proof)

    def locate(self, account: bytes, payment_id: bytes, /) -> Location | None:
        """Find a payment by its account and idempotency key, and return the block height and index
        of its latest outcome. Return None if the key is unused.
        """
        state = self._ledger.state
        used_id = state.find_used_id(account + payment_id)
        if used_id is None:  # the payment's first block may have been pruned before it ended
            record = self.pending(account, payment_id)
            end_position = None if record is None else state.find_resolution_position(record.digest)
            if record is None or end_position is None:
                return None
            height, index = end_position
            return Location(Height(height), index, record.digest)
        digest, *ordered_position = used_id
        height, index = state.find_resolution_position(digest) or ordered_position
        return Location(Height(height), index, digest)

    def require_history(self, valid_until_ms: int | None, /) -> None:
        """Raise `Refused(BELOW_SNAPSHOT)` if a transaction that was not found may be in a block
        that this node has pruned.

        Without the transaction's deadline, that cannot be ruled out on a pruned node.
        """
        if self._ledger.may_have_pruned(valid_until_ms or 0):
            raise self._pruned_error(
                f"The transaction is not in any block from height {self._ledger.first} onward, and "
                "this node does not have earlier blocks."
            )

    def locate_rejected_transaction(self, body: bytes, /) -> Location | None:
        """Return the block height and index of a transaction that was rejected without using up its
        idempotency key, or None if there is no such transaction.
        """
        position = self._ledger.state.find_rejection_position(body)
        if position is None:
            return None
        outcome = OUTCOME.decode(self._get_proven_block(position[0]).record.outcomes[position[1]])
        return Location(Height(position[0]), position[1], outcome.digest)

    def is_block_cached(self, height: int, /) -> bool:
        """Return whether the block's Merkle trees are cached, which makes its receipts cheap to
        build.
        """
        return height in self._proven or height in self._recent_blocks

    def receipt(self, height: int, index: int, /) -> Receipt:
        block = self._get_proven_block(height)
        if not 0 <= index < len(block.record.outcomes):
            raise Refused(RejectReason.NOT_FOUND, f"block {height} has no transaction {index}")
        bodies = block.record.bodies
        if index >= len(bodies):
            bodies += get_ended_payments(block.record)
        raw = bodies[index] if index < len(bodies) else b""
        if not raw:
            outcome = OUTCOME.decode_trusted(block.record.outcomes[index])
            raw = self._find_transaction_bytes(outcome)
        if not raw:
            raise Refused(
                RejectReason.BELOW_SNAPSHOT,
                height=height,
                whole_from=self._ledger.blocks.complete_from_height,
            )
        return build_receipt(raw, block.proof, _build_bundle_item(block, index))

    def _find_transaction_bytes(self, outcome: Outcome) -> bytes:
        """Return the transaction of an outcome whose block does not store it, or empty bytes.

        A pending or carried-over payment has a record. Otherwise the block that ordered it may
        have it.
        """
        pending = self.pending(outcome.account, outcome.id)
        if pending is not None and body_id(pending.instruction) == outcome.body_id:
            return pending.instruction
        used_id = self._ledger.state.find_used_id(outcome.account + outcome.id)
        if used_id is None:
            return b""
        digest, height, index = used_id
        if digest != outcome.digest:
            return b""
        ordering_block = self._ledger.block(height)
        raw = b"" if ordering_block is None else ordering_block.bodies[index]
        return raw if body_id(raw) == outcome.body_id else b""

    def build_bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        """Return the encoded `Bundle` of receipts for these transactions of one block. Outcomes are
        copied from storage without being decoded.
        """
        block = self._get_proven_block(height)
        record = block.record
        body_count = len(block.record.bodies)
        body_indexes = [index for index in indexes if index < body_count]
        body_paths = iter(block.transactions.paths(body_indexes))
        outcome_paths = block.outcomes.paths(indexes)  # checks the indexes
        has_findings = bool(indexes) and is_outcome_v2(record.outcomes[indexes[0]])
        items: list[tuple[object, ...]] = []
        for index, outcome_path in zip(indexes, outcome_paths, strict=True):
            body_path = next(body_paths) if index < body_count else ()
            item = (Raw(record.outcomes[index]), body_path, outcome_path)
            if has_findings:
                findings = get_findings(record, index)
                items.append((*item, Raw(findings) if findings else None))
            else:
                items.append(item)
        proof = block.encoded_proof
        # A `Bundle2` ends with its version number.
        return BUNDLE.encode((proof, items, 2) if has_findings else (proof, items))

    def list_evidence(self) -> list[EvidenceFile]:
        """Return all of this node's evidence of equivocation, sorted by epoch, signer and position.

        Each item includes the validator sets that lead to its epoch.
        """
        records = load_evidence(self._ledger.store)
        return [EvidenceFile(record, self._get_epoch_steps(record.epoch)) for record in records]

    def block(self, height: int, /) -> BlockView | None:
        record = self._ledger.block(height)
        if record is None:
            if 0 < height < self._ledger.first:
                raise self._pruned_error(f"Block {height} is no longer stored on this node.")
            return None
        ids = tuple([BodyId(raw_id) for raw_id in get_body_ids(record)])
        return BlockView(record.header, record.result, record.certificate, ids, record.bodies)

    def run(self, first_height: int, /) -> bytes:
        """Return a range of final blocks from the given height, encoded together with the data
        needed to verify them.

        The result is an encoded `BlockRangeResponse`.
        """
        return run_from(self._ledger, first_height)

    def create_feed_builder(self, bank: int, first: int, last: int | None, /) -> FeedBuilder:
        """Return a builder for a bank's feed from the final block `first`."""
        return FeedBuilder(self._ledger, self._feed_index, bank, first, last)

    def incoming_batches(self, height: int, after: int, /) -> bytes:
        """Return the encoded findings on incoming payments of block `height`, and of the blocks
        between `after` and it, newest first.
        """
        return encode_incoming_findings(self._ledger, height, after)

    def checkpoint(self, height: int | None, /) -> tuple[CheckpointDocument, SignedNote]:
        """Return the quorum-signed ledger checkpoint at the given height, or the latest one if no
        height is given.

        It is returned in two formats: as a document, and as a signed note (the C2SP text format).
        """
        ledger = self._ledger
        if height is None:
            latest_row = ledger.store.get(schema.CHECKPOINT_NEWEST)
            if latest_row is None:
                raise Refused(RejectReason.NOT_FOUND, "There is no checkpoint yet.")
            height = int.from_bytes(latest_row, "big")
        row = ledger.store.get(schema.height_key(schema.CHECKPOINT, height))
        if row is None:
            raise Refused(
                RejectReason.NOT_FOUND, f"This node has no checkpoint at height {height}."
            )
        stored_checkpoint = STORED_CHECKPOINT.decode(row)
        epoch = stored_checkpoint.checkpoint.statement.epoch
        epochs = self._get_epoch_steps(epoch)
        members = MemberSet.from_genesis(ledger.genesis)
        if epoch:
            members = MemberSet.of(epochs[-1].members, ledger.genesis.engine)
        document = CheckpointDocument(FORMAT, 1, stored_checkpoint.checkpoint, epochs)
        return document, to_signed_note(stored_checkpoint, ledger.genesis, members)

    def read_epoch_page(self, first: int, /) -> EpochPage:
        """Return the validator set changes that opened epoch `first` and the following ones."""
        epoch = self._ledger.members.epoch
        steps = map(self._ledger.get_epoch_step, list_page_epochs(first, epoch))
        return EpochPage(epoch, tuple(steps))

    def prove_consistency(
        self, first: int, second: int, /
    ) -> tuple[bytes, bytes, tuple[bytes, ...]]:
        """Return the Merkle roots of the block history at two heights, and a consistency proof that
        the earlier history is a prefix of the later one.
        """
        history = self._ledger.blocks.history
        final_height = self._ledger.height
        if not 0 <= first <= second <= final_height:
            raise Refused(
                RejectReason.NOT_FOUND,
                f"Heights must be in ascending order and between 0 and {final_height}.",
            )
        if first + 1 < history.begin:
            raise self._pruned_error(
                f"This node has consistency proofs only from height {history.begin - 1} onward."
            )
        old_size, new_size = first + 1, second + 1
        old_root, new_root = history.root(old_size), history.root(new_size)
        return old_root, new_root, history.consistency_proof(old_size, new_size)

    def read_block_hashes(self, first: int, count: int, /) -> bytes:
        """Return up to `count` concatenated 32-byte block hashes, starting at height `first`."""
        ledger = self._ledger
        if not 0 <= first <= ledger.height:
            raise Refused(
                RejectReason.NOT_FOUND, f"The height must be between 0 and {ledger.height}."
            )
        if first < ledger.blocks.history.begin:
            raise self._pruned_error(
                f"This node has block hashes only from height {ledger.first} onward."
            )
        end = min(first + count, ledger.height + 1)
        return b"".join(ledger.blocks.history.read_block_hashes(first, end))

    def _get_proven_block(self, height: int) -> _ProvenBlock:
        if 0 < height < self._ledger.first:  # even if it is still cached
            raise self._pruned_error(f"Block {height} is no longer stored on this node.")
        cached = self._proven.get(height)
        if cached is not None:
            return cached
        block_and_trees = self._recent_blocks.get(height) or self._load_block_and_trees(height)
        proof = self._build_block_proof(block_and_trees[0])
        proven = _ProvenBlock(*block_and_trees, proof, Raw(BLOCK_PROOF.encode(proof)))
        if len(self._proven) >= 4 * BLOCKS_CACHED:
            self._proven.clear()
        self._proven[height] = proven
        return proven

    def _load_block_and_trees(self, height: int) -> tuple[BlockRecord, Tree, Tree]:
        record = self._ledger.block(height)
        if record is None:
            raise Refused(RejectReason.NOT_FOUND, f"there is no block {height}")
        return record, Tree(get_body_ids(record)), Tree(leaf_hashes(record.outcomes))

    def _build_block_proof(self, record: BlockRecord) -> BlockProof:
        certificate, height = record.certificate, record.header.height
        epochs = self._get_epoch_steps(record.header.epoch)
        if certificate.height == height:
            return BlockProof(record.header, record.result, certificate, None, epochs)
        descendant = require_present(
            self._ledger.block(certificate.height),
            "the descendant that certifies this block is missing from the database",
            height=height,
        )
        path = self._ledger.blocks.history.path(height, certificate.height)
        anchor = Anchor(descendant.header, descendant.result, path)
        return BlockProof(record.header, record.result, certificate, anchor, epochs)

    def _get_epoch_steps(self, epoch: int) -> tuple[EpochStep, ...]:
        """Return the validator set changes that a proof from `epoch` carries."""
        return tuple(map(self._get_epoch_step, list_epochs_in_proof(epoch)))

    def _pruned_error(self, message: str) -> Refused:
        return Refused(
            RejectReason.BELOW_SNAPSHOT, f"{message} Try another node.", first=self._ledger.first
        )


def _build_bundle_item(block: _ProvenBlock, index: int) -> BundleItem:
    has_body = index < len(block.record.bodies)
    paths = block.transactions.path(index) if has_body else (), block.outcomes.path(index)
    return build_bundle_item(
        block.record.outcomes[index], *paths, get_findings(block.record, index)
    )
