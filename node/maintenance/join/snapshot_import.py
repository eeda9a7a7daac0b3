"""Builds a ledger from a downloaded snapshot, which consists of the block history without
transactions and the state after the last block. All data is verified, but no block is re-executed.

Each kind of data is verified against certified data:

- Headers and results: the chain of block hashes, ending in a quorum certificate.
- Outcomes: `receipts_root`. Body ids, and transactions that used no id: `tx_root`. The
  deduplication rows are derived from these, so none can be omitted.
- An epoch's validator set: the digest in the last block of the previous epoch.
- Accounts and state records, including expiry windows: the last block's state root.
- The entries of an expiry window: its state record.

The store becomes a valid ledger only with the final batch, which records the last final block. An
interrupted download is resumed or discarded. `snapshot_download` chooses the peers.
"""

from collections.abc import Sequence
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from tallystick.common.errors import OperationalError, invariant
from tallystick.contracts.deadlines import id_reuse_cutoff_ms
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.blocks import NO_CHANGE, compute_link
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import (
    HORIZON,
    PruningBoundary,
    first_stored_window_row,
    load_boundary,
)
from tallystick.node.core.messages import BlockOutline, Outlines, StateChunk
from tallystick.node.core.ports import Pairs
from tallystick.node.core.sync.block_outlines import build_outline_rows, check_outline
from tallystick.node.core.sync.snapshot_server import STATE_TABLES
from tallystick.node.maintenance.backup_segments import Row
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.verify.chain_checks import check_state
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError, read_block
from tallystick.node.maintenance.verify.findings import Depth, Findings
from tallystick.node.maintenance.verify.row_checks import find_row_error
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.maintenance.verify.window_checks import check_expiry_windows
from tallystick.node.storage.memory_store import MemoryStore

ROWS_PER_TRANSACTION_MAX = 10
"""Maximum state rows that one transaction can add. A deal adds the most: an expiry window, a row of
window entries, a pending record, a deal record, and four rows of the expiry index. Two are in
reserve. An account's tier, controls and customer count towards the transaction that opened it.
"""

ROWS_PER_PARTICIPANT_MAX = 3 * bounds.ASSETS_MAX + 8
"""Maximum state rows for the limit rows, queues and roles of one bank. The network has calendars
and netting schedules instead of queues.
"""

ROWS_BELOW_HORIZON_MAX = 2**28
"""Allowance for state rows added by blocks below the pruning boundary, which cannot be counted
here. At most 50 GB.
"""

DELETE_BATCH_ROWS = 4_096
"""Rows deleted per write when discarding a state."""


class BoundaryTooRecent(CorruptRowError):
    """Raised when a snapshot's block history is authentic but too short: it omits recent blocks
    that no honest validator would have pruned yet.
    """


class _DownloadProgress(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Download progress, stored in the row `schema.JOINING`."""

    height: int
    """Height of the last stored block outline."""
    transactions: int
    """Total number of transactions in the stored outlines."""
    certificate: Certificate | None
    """Quorum certificate of the block whose state is being downloaded."""
    source: int
    """Id of the node that serves the state, or `_NO_SOURCE` while all rows are being deleted."""
    number: int
    """Number of the next state chunk."""
    rows: int
    """Number of state rows stored so far."""


_NO_SOURCE = 2**16
"""A sentinel that is not a valid node id."""

_ACCOUNT_AS_RECORD = schema.RECORD + ACCOUNT_KEY_PREFIX
"""A record with this prefix would share its state key with an account, which could hide it from the
state root.
"""

_PROGRESS = Codec(_DownloadProgress, bytes_max=64 * 1024)


class SnapshotBuilder:
    """Builds a ledger from the parts of a snapshot as they are downloaded.

    `import_outlines` and `import_state_chunk` raise `Refused` for invalid data and store none of
    it.
    """

    def __init__(
        self, genesis: Genesis, target: WritableStore, verify: Verify = verify_vote
    ) -> None:
        self._genesis = genesis
        self._target = target
        self._verify = verify
        self._epochs = Epochs(genesis, verify)
        genesis_ledger = Ledger(genesis, MemoryStore())
        self._genesis_row_count = len(genesis_ledger.rows.drain())
        self.link: bytes = genesis_ledger.link
        """Hash of the last stored block."""
        self.genesis_link = genesis_ledger.link
        self.epoch = 0
        """Epoch of the next block."""
        self._pending_boundary: tuple[PruningBoundary, Pairs] | None = None
        """A pruning boundary that no certificate covers yet, and its rows."""
        progress_row = target.get(schema.JOINING)
        if progress_row is None:
            self._initialize_empty()
        elif (progress := _PROGRESS.decode(progress_row)).source == _NO_SOURCE:
            self.reset()
        else:
            self._resume(progress)

    def _initialize_empty(self) -> None:
        self._progress = _DownloadProgress(0, 0, None, 0, 0, 0)
        self._write_with_progress({schema.height_key(schema.LINK, 0): self.genesis_link})

    def reset(self) -> None:
        """Discard all downloaded data. If this is interrupted, the next `SnapshotBuilder` on the
        same target finishes it.
        """
        self._progress = _DownloadProgress(0, 0, None, _NO_SOURCE, 0, 0)
        self._write_with_progress({})
        self._delete_prefix(b"")
        self._epochs = Epochs(self._genesis, self._verify)
        self._pending_boundary, self.link, self.epoch = None, self.genesis_link, 0
        self._initialize_empty()

    def _delete_prefix(self, prefix: bytes) -> None:
        """Delete all rows with the given key prefix, except the progress row."""
        while True:
            rows = islice(self._target.scan(prefix), DELETE_BATCH_ROWS)
            deletions: Pairs = {key: None for key, _ in rows if key != schema.JOINING}
            if not deletions:
                return
            self._target.write([deletions])

    def _resume(self, progress: _DownloadProgress) -> None:
        """Resume an earlier download. Its data was verified before being written, and the final
        verification checks it again.
        """
        self._progress = progress
        link = self._target.get(schema.height_key(schema.LINK, progress.height))
        if link is None:
            raise OperationalError(f"the block hash for height {progress.height} is missing")
        self.link = link
        for _, stored in self._target.scan(schema.EPOCH):
            step = EPOCH_STEP.decode(stored)
            self._epochs.apply_epoch_step(step)
            self.epoch = step.members.epoch

    def _write_with_progress(self, pairs: Pairs) -> None:
        self._target.write([pairs | {schema.JOINING: _PROGRESS.encode(self._progress)}])

    # Blocks

    def set_starting_point(
        self, boundary: PruningBoundary | None, epochs: Sequence[EpochStep] = ()
    ) -> None:
        """Set the starting point of the new ledger: genesis, or the oldest block that a peer has
        not pruned.

        `boundary` is the peer's pruning boundary, or None for genesis. It is stored with the first
        block range, whose certificate covers it.
        """
        self._pending_boundary = None
        if boundary is None:
            self._progress = replace(self._progress, height=0)
            self.link = self.genesis_link
            self.epoch = 0
            return
        pairs: Pairs = {schema.HORIZON: HORIZON.encode(boundary)}
        for step in epochs:
            self._epochs.apply_epoch_step(step)
            pairs[schema.height_key(schema.EPOCH, step.members.epoch)] = EPOCH_STEP.encode(step)
        opened_epochs = [step.members.epoch for step in epochs]
        if len(epochs) != boundary.epoch or opened_epochs != list(range(1, len(epochs) + 1)):
            raise _bad_proof_error(
                f"the validator sets up to block {boundary.header.height} are missing or "
                "inconsistent"
            )
        self._pending_boundary = boundary, pairs
        self._progress = replace(self._progress, height=boundary.header.height)
        self.link = boundary.link
        self.epoch = boundary.epoch

    @property
    def height(self) -> int:
        """Height of the last stored block."""
        return self._progress.height

    @property
    def transaction_count(self) -> int:
        """Number of transactions in the stored blocks, all of which are certified."""
        return self._progress.transactions

    def import_outlines(self, response: Outlines, anchor: Certificate | None = None) -> int:
        """Verify and store the next range of downloaded block outlines (blocks without their
        transactions). Return the number of blocks, or 0 if the sender had none.

        `anchor` is a certificate for the last block required. A range that reaches it is truncated
        there and verified against it.
        """
        blocks = response.blocks
        if not blocks:
            return 0
        last_height = blocks[-1].header.height
        certificate = response.certificate
        if anchor is not None and anchor.height <= last_height:
            blocks = blocks[: max(0, anchor.height - self.height)]
            certificate = anchor
        if not blocks or certificate is None:
            raise _bad_proof_error(
                f"the downloaded blocks up to height {last_height} have no quorum certificate"
            )
        last_hash = self._verify_chain(blocks)
        if (certificate.height, certificate.link) != (blocks[-1].header.height, last_hash):
            raise _bad_proof_error(
                f"the quorum certificate does not match block {blocks[-1].header.height}"
            )
        self.verify_certificate(certificate)
        if self._pending_boundary is not None:
            boundary, _ = self._pending_boundary
            error = boundary.find_next_block_error(blocks[0].header)
            if error is not None:
                raise _bad_proof_error(
                    "the snapshot's pruning boundary (the point before which blocks were deleted) "
                    f"is invalid: {error}"
                )
        self._store_blocks(blocks, certificate, response.opens)
        return len(blocks)

    def _verify_chain(self, blocks: tuple[BlockOutline, ...]) -> bytes:
        """Check that the blocks extend the chain within one epoch, and return the last hash."""
        block_hash = self.link
        for height, block in enumerate(blocks, self.height + 1):
            header = block.header
            if header.height != height or header.parent_link != block_hash:
                raise _bad_proof_error(f"block {height} does not extend the previous block")
            if header.epoch != self.epoch:
                raise _bad_proof_error(
                    f"downloaded block {height} belongs to a different epoch than the validator "
                    "set that should have certified it"
                )
            block_hash = compute_link(header, block.result)
        return block_hash

    def verify_certificate(self, certificate: Certificate) -> None:
        """Raise `Refused` unless `certificate` has commit votes from a quorum of the current
        epoch's validators.
        """
        if not certificate.commits or certificate.epoch != self.epoch:
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the certificate of block {certificate.height} is not a commit certificate "
                f"for epoch {self.epoch}",
            )
        self._epochs.verify_certificate(certificate)

    def _store_blocks(
        self,
        blocks: tuple[BlockOutline, ...],
        certificate: Certificate,
        next_members: EpochMembers | None,
    ) -> None:
        """Write certified blocks in one batch, with any pending boundary and epoch change."""
        rows: Pairs = {}
        if self._pending_boundary is not None:
            _, rows = self._pending_boundary
        transaction_count = 0
        block_hash = self.link
        for block in blocks:
            outcomes = check_outline(block)
            rows.update(build_outline_rows(block, outcomes, certificate))
            block_hash = compute_link(block.header, block.result)
            rows[schema.height_key(schema.LINK, block.header.height)] = block_hash
            transaction_count += len(outcomes)
        last_block = blocks[-1]
        epoch = self.epoch
        if last_block.result.next_epoch != NO_CHANGE:
            if next_members is None:
                raise _bad_proof_error(
                    f"the validator set after block {last_block.header.height} is missing"
                )
            step = EpochStep(last_block.header, last_block.result, certificate, next_members)
            self._epochs.apply_epoch_step(step)
            epoch += 1
            rows[schema.height_key(schema.EPOCH, epoch)] = EPOCH_STEP.encode(step)
        self._progress = replace(
            self._progress,
            height=last_block.header.height,
            transactions=self._progress.transactions + transaction_count,
        )
        self.link = block_hash
        self.epoch = epoch
        self._write_with_progress(rows)
        self._pending_boundary = None

    # State of the last block

    @property
    def state_download_progress(self) -> tuple[int, int, int] | None:
        """The progress of the state download as (serving validator, block height, next chunk
        number), or None if no download is in progress.
        """
        progress = self._progress
        return (
            None
            if progress.certificate is None
            else (progress.source, progress.certificate.height, progress.number)
        )

    def begin_state_download(
        self, certificate: Certificate, source: int, rows: Sequence[Row] = ()
    ) -> None:
        """Start downloading the state of the last stored block from `source`.

        `certificate` must be for that block. `rows` come from chunk 0 and indicate which expiry
        window entries the source has pruned.
        """
        if (certificate.height, certificate.link) != (self.height, self.link):
            raise _bad_proof_error(
                f"the state snapshot that the peer offered is not for block {self.height}, the "
                "last downloaded block"
            )
        if not certificate.commits:
            raise _bad_proof_error("the state snapshot has no commit certificate")
        self._epochs.verify_certificate(certificate)
        if any(key != schema.WINDOWS_FROM or len(value) != 16 for key, value in rows):
            raise _bad_proof_error(
                "the first chunk of the downloaded state snapshot contains unexpected database rows"
            )
        self._check_history_depth()
        self.discard_state()
        self._progress = replace(
            self._progress, certificate=certificate, source=source, number=1, rows=0
        )
        self._write_with_progress(dict(rows))

    def _check_history_depth(self) -> None:
        """Check that the downloaded history goes back far enough to detect duplicate payments.

        Raises `BoundaryTooRecent` if blocks below the pruning boundary may have used ids that are
        still reserved, because this node could not detect their reuse.
        """
        boundary = load_boundary(self._target)
        time_ms = read_block(self._target, self.height).header.time_ms
        since_ms = id_reuse_cutoff_ms(time_ms, self._genesis.parameters)
        if boundary is not None and boundary.header.time_ms >= since_ms:
            raise BoundaryTooRecent(
                f"the snapshot starts at block {boundary.first}, too late to include all "
                "payment ids that are still reserved, so this node could not detect duplicate "
                "payments"
            )

    def import_state_chunk(self, chunk: StateChunk) -> bool:
        """Store the next chunk of state rows and return whether it was the last. `finish` verifies
        the complete state.
        """
        progress = self._progress
        invariant(
            progress.certificate is not None,
            "received state rows before the state download was started",
        )
        if (chunk.height, chunk.number) != (self.height, progress.number):
            raise _bad_proof_error(
                f"chunk {chunk.number} of height {chunk.height} is not the requested chunk"
            )
        rows = dict(chunk.rows)
        if not chunk.last and not rows:
            raise _bad_proof_error(f"chunk {chunk.number} is empty but is not the last chunk")
        row_count = progress.rows + len(rows)
        if len(rows) != len(chunk.rows) or row_count > self._rows_max:
            raise _bad_proof_error(
                f"chunk {chunk.number} of the downloaded state snapshot has duplicate rows, or "
                "makes the snapshot exceed its row limit"
            )
        for key, value in rows.items():
            if key[:1] not in STATE_TABLES or key.startswith(_ACCOUNT_AS_RECORD):
                raise _bad_proof_error(f"row {key.hex()} does not belong to a state table")
            if (error := find_row_error(key, value, self._genesis.engine)) is not None:
                raise _bad_proof_error(f"row {key.hex()} {error}")
        self._progress = replace(progress, number=progress.number + 1, rows=row_count)
        self._write_with_progress({**rows})
        return chunk.last

    @property
    def _rows_max(self) -> int:
        pruned_rows = 0 if load_boundary(self._target) is None else ROWS_BELOW_HORIZON_MAX
        transaction_rows = ROWS_PER_TRANSACTION_MAX * self._progress.transactions + self.height
        # Outlines do not show which transactions admitted a bank, so any of them may have.
        banks = len(Banks.of(self._genesis)) + self._progress.transactions
        policy_rows = ROWS_PER_PARTICIPANT_MAX * (1 + min(banks, bounds.PARTICIPANTS_MAX))
        return 1_000 + self._genesis_row_count + policy_rows + transaction_rows + pruned_rows

    def discard_state(self) -> None:
        """Discard the partially downloaded state but keep the blocks.

        The progress row is reset first. Rows left over after a crash are harmless, whereas resuming
        after some rows were deleted would leave the state incomplete.
        """
        self._progress = replace(self._progress, certificate=None, source=0, number=0, rows=0)
        self._write_with_progress({schema.WINDOWS_FROM: None})
        for table in STATE_TABLES:
            self._delete_prefix(table)

    def finish(self) -> None:
        """Verify the state against the certified state root and finalize the ledger in one batch.
        On a mismatch, discard the state and raise `Refused`.
        """
        invariant(self._progress.certificate is not None, "the downloaded state has no certificate")
        root = read_block(self._target, self.height).result.state_root
        findings = Findings()
        check_state(self._target, self.height, root, findings)
        if not findings.items:  # the records are certified and define each window's entries
            mark = WINDOWS_MARK.decode(self._target.get(schema.RECORD + WINDOWS_KEY) or b"")
            if first_stored_window_row(self._target) > (mark.oldest_ms, 0):
                findings.add(
                    Depth.MERKLE, schema.WINDOWS_FROM, "omits expiry windows that are still open"
                )
            self._check_window_rows(findings)
        if findings.items:
            self.discard_state()
            raise _bad_proof_error(findings.items[0].describe())
        encoded_height = self.height.to_bytes(8, "big")
        pairs: Pairs = {
            schema.FINAL: encoded_height + self.link,
            schema.COMPLETE_FROM: (self.height + 1).to_bytes(8, "big"),
            schema.JOINING: None,
        }
        self._target.write([pairs])

    def _check_window_rows(self, findings: Findings) -> None:
        """Verify the rows of every complete expiry window, and that no other row follows them.

        Rows that the source claims to have pruned are deleted. The rest of a partly pruned window
        cannot be verified, and is kept only for the pruner.
        """
        first_row = first_stored_window_row(self._target)
        first_start_ms, pruned_count = first_row
        pruned_rows: Pairs = {}
        row_count = 0
        for key, _ in self._target.scan(schema.CONSUMED):
            start_ms, number = schema.unpack_window_row(key[1:])
            if (start_ms, number) < first_row:
                pruned_rows[key] = None
            elif start_ms > first_start_ms or not pruned_count:
                row_count += 1
        if check_expiry_windows(self._target, 0, findings) < row_count and not findings.items:
            findings.add(Depth.MERKLE, schema.CONSUMED, "has rows that belong to no expiry window")
        if pruned_rows:
            self._target.write([pruned_rows])


def _bad_proof_error(message: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, message)
