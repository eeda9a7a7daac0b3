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

from tallystick.contracts import reserved_since_ms
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK
from tallystick.network.proofs.quorum_certificates import Certificate, Verify
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE, link_of
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import OperationalError, Refused, invariant
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import HORIZON, Horizon, horizon_of, windows_from
from tallystick.node.core.messages import BlockOutline, Outlines, StateChunk
from tallystick.node.core.ports import Pairs
from tallystick.node.core.sync.block_outlines import check_outline, rows_of
from tallystick.node.core.sync.snapshot_server import STATE_TABLES
from tallystick.node.maintenance.backup_segments import Row
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.verify.chain_checks import check_state
from tallystick.node.maintenance.verify.checked_reads import Damaged, read_block
from tallystick.node.maintenance.verify.findings import Depth, Findings
from tallystick.node.maintenance.verify.row_checks import row_fault
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.maintenance.verify.window_checks import check_windows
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

ROWS_DELETED_AT_ONCE = 4_096
"""Rows deleted per write when discarding a state."""


class BoundaryTooRecent(Damaged):
    """Raised when a snapshot's block history is authentic but too short: it omits recent blocks
    that no honest validator would have pruned yet.
    """


class _Progress(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Download progress, stored in the row `schema.JOINING`."""

    height: int
    """Height of the last stored block outline."""
    transactions: int
    """Total number of transactions in the stored outlines."""
    certificate: Certificate | None
    """Quorum certificate of the block whose state is being downloaded."""
    source: int
    """Id of the node that serves the state, or `_NOBODY` while all rows are being deleted."""
    number: int
    """Number of the next state chunk."""
    rows: int
    """Number of state rows stored so far."""


_NOBODY = 2**16
"""A sentinel that is not a valid node id."""

_PROGRESS = Codec(_Progress, bytes_max=64 * 1024)


class SnapshotBuilder:
    """Builds a ledger from the parts of a snapshot as they are downloaded.

    `take_outlines` and `take_rows` raise `Refused` for invalid data and store none of it.
    """

    def __init__(
        self, genesis: Genesis, target: WritableStore, verify: Verify = verify_vote
    ) -> None:
        self._genesis = genesis
        self._target = target
        self._verify = verify
        self._epochs = Epochs(genesis, verify)
        first = Ledger(genesis, MemoryStore())
        self._first_rows = len(first.rows.drain())
        self.link: bytes = first.link
        """Hash of the last stored block."""
        self.genesis_link = first.link
        self.epoch = 0
        """Epoch of the next block."""
        self._beginning: tuple[Horizon, Pairs] | None = None
        """A pruning boundary that no certificate covers yet, and its rows."""
        stored = target.get(schema.JOINING)
        if stored is None:
            self._begin_empty()
        elif (at := _PROGRESS.decode(stored)).source == _NOBODY:
            self.start_over()
        else:
            self._resume(at)

    def _begin_empty(self) -> None:
        self._at = _Progress(0, 0, None, 0, 0, 0)
        self._write({schema.at_height(schema.LINK, 0): self.genesis_link})

    def start_over(self) -> None:
        """Discard all downloaded data. If this is interrupted, the next `SnapshotBuilder` on the
        same target finishes it.
        """
        self._at = _Progress(0, 0, None, _NOBODY, 0, 0)
        self._write({})
        self._delete(b"")
        self._epochs = Epochs(self._genesis, self._verify)
        self._beginning, self.link, self.epoch = None, self.genesis_link, 0
        self._begin_empty()

    def _delete(self, prefix: bytes) -> None:
        """Delete all rows with the given key prefix, except the progress row."""
        while True:
            rows = islice(self._target.scan(prefix), ROWS_DELETED_AT_ONCE)
            gone: Pairs = {key: None for key, _ in rows if key != schema.JOINING}
            if not gone:
                return
            self._target.write([gone])

    def _resume(self, at: _Progress) -> None:
        """Resume an earlier download. Its data was verified before being written, and the final
        verification checks it again.
        """
        self._at = at
        found = self._target.get(schema.at_height(schema.LINK, at.height))
        if found is None:
            raise OperationalError(f"the block hash for height {at.height} is missing")
        self.link = found
        for _, stored in self._target.scan(schema.EPOCH):
            step = EPOCH_STEP.decode(stored)
            self._epochs.follow(step)
            self.epoch = step.members.epoch

    def _write(self, pairs: Pairs) -> None:
        self._target.write([pairs | {schema.JOINING: _PROGRESS.encode(self._at)}])

    # Blocks

    def begin(self, horizon: Horizon | None, epochs: Sequence[EpochStep] = ()) -> None:
        """Set the starting point of the new ledger: genesis, or the oldest block that a peer has
        not pruned.

        `horizon` is the peer's pruning boundary, or None for genesis. It is stored with the first
        block range, whose certificate covers it.
        """
        self._beginning = None
        if horizon is None:
            self._at, self.link, self.epoch = replace(self._at, height=0), self.genesis_link, 0
            return
        pairs: Pairs = {schema.HORIZON: HORIZON.encode(horizon)}
        for step in epochs:
            self._epochs.follow(step)
            pairs[schema.at_height(schema.EPOCH, step.members.epoch)] = EPOCH_STEP.encode(step)
        if len(epochs) != horizon.epoch or len(pairs) != 1 + horizon.epoch:
            raise _bad_proof(
                f"the validator sets up to block {horizon.header.height} are missing or "
                "inconsistent"
            )
        self._beginning = horizon, pairs
        self._at = replace(self._at, height=horizon.header.height)
        self.link, self.epoch = horizon.link, horizon.epoch

    @property
    def height(self) -> int:
        """Height of the last stored block."""
        return self._at.height

    def take_outlines(self, answer: Outlines, anchor: Certificate | None = None) -> int:
        """Verify and store the next range of downloaded block outlines (blocks without their
        transactions). Return the number of blocks, or 0 if the sender had none.

        `anchor` is a certificate for the last block required. A range that reaches it is truncated
        there and verified against it.
        """
        blocks = answer.blocks
        if not blocks:
            return 0
        ends = blocks[-1].header.height
        certificate = answer.certificate
        if anchor is not None and anchor.height <= ends:
            blocks = blocks[: max(0, anchor.height - self.height)]
            certificate = anchor
        if not blocks or certificate is None:
            raise _bad_proof(
                f"the downloaded blocks up to height {ends} have no quorum certificate"
            )
        link = self._chained(blocks)
        if (certificate.height, certificate.link) != (blocks[-1].header.height, link):
            raise _bad_proof(
                f"the quorum certificate does not match block {blocks[-1].header.height}"
            )
        self.check(certificate)
        if self._beginning and (fault := self._beginning[0].fault(blocks[0].header)) is not None:
            raise _bad_proof(
                "the snapshot's pruning boundary (the point before which blocks were deleted) is "
                f"invalid: {fault}"
            )
        self._keep(blocks, certificate, answer.opens)
        return len(blocks)

    def _chained(self, blocks: tuple[BlockOutline, ...]) -> bytes:
        """Check that the blocks extend the chain within one epoch, and return the hash of the last
        block.
        """
        link = self.link
        for height, block in enumerate(blocks, self.height + 1):
            header = block.header
            if header.height != height or header.parent_link != link:
                raise _bad_proof(f"block {height} does not extend the previous block")
            if header.epoch != self.epoch:
                raise _bad_proof(
                    f"downloaded block {height} belongs to a different epoch than the validator "
                    "set that should have certified it"
                )
            link = link_of(header, block.result)
        return link

    def check(self, certificate: Certificate) -> None:
        """Raise `Refused` unless `certificate` has commit votes from a quorum of the current
        epoch's validators.
        """
        if not certificate.commits or certificate.epoch != self.epoch:
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the certificate of block {certificate.height} is not a commit certificate "
                f"for epoch {self.epoch}",
            )
        self._epochs.check(certificate)

    def _keep(
        self,
        blocks: tuple[BlockOutline, ...],
        certificate: Certificate,
        opens: EpochMembers | None,
    ) -> None:
        pairs: Pairs = {} if self._beginning is None else self._beginning[1]
        count, link = 0, self.link
        for block in blocks:
            outcomes = check_outline(block)
            pairs.update(rows_of(block, outcomes, certificate))
            link = link_of(block.header, block.result)
            pairs[schema.at_height(schema.LINK, block.header.height)] = link
            count += len(outcomes)
        last = blocks[-1]
        epoch = self.epoch
        if last.result.next_epoch != NO_CHANGE:
            if opens is None:
                raise _bad_proof(f"the validator set after block {last.header.height} is missing")
            step = EpochStep(last.header, last.result, certificate, opens)
            self._epochs.follow(step)
            epoch += 1
            pairs[schema.at_height(schema.EPOCH, epoch)] = EPOCH_STEP.encode(step)
        self._at = replace(
            self._at,
            height=last.header.height,
            transactions=self._at.transactions + count,
        )
        self.link, self.epoch = link, epoch
        self._write(pairs)
        self._beginning = None

    # State of the last block

    @property
    def taking(self) -> tuple[int, int, int] | None:
        """The progress of the state download as (serving validator, block height, next chunk
        number), or None if no download is in progress.
        """
        at = self._at
        return None if at.certificate is None else (at.source, at.certificate.height, at.number)

    def begin_state(self, certificate: Certificate, source: int, rows: Sequence[Row] = ()) -> None:
        """Start downloading the state of the last stored block from `source`.

        `certificate` must be for that block. `rows` come from chunk 0 and indicate which expiry
        window entries the source has pruned.
        """
        if (certificate.height, certificate.link) != (self.height, self.link):
            raise _bad_proof(
                f"the state snapshot that the peer offered is not for block {self.height}, the "
                "last downloaded block"
            )
        if any(key != schema.WINDOWS_FROM or len(value) != 16 for key, value in rows):
            raise _bad_proof(
                "the first chunk of the downloaded state snapshot contains unexpected database rows"
            )
        self._check_early_enough()
        self.drop_state()
        self._at = replace(self._at, certificate=certificate, source=source, number=1, rows=0)
        self._write(dict(rows))

    def _check_early_enough(self) -> None:
        """Check that the downloaded history goes back far enough to detect duplicate payments.

        Raises `BoundaryTooRecent` if blocks below the pruning boundary may have used ids that are
        still reserved, because this node could not detect their reuse.
        """
        horizon = horizon_of(self._target)
        time_ms = read_block(self._target, self.height).header.time_ms
        since_ms = reserved_since_ms(time_ms, self._genesis.parameters)
        if horizon is not None and horizon.header.time_ms >= since_ms:
            raise BoundaryTooRecent(
                f"the snapshot starts at block {horizon.first}, too late to include all "
                "payment ids that are still reserved, so this node could not detect duplicate "
                "payments"
            )

    def take_rows(self, chunk: StateChunk) -> bool:
        """Store the next chunk of state rows and return whether it was the last. `finish` verifies
        the complete state.
        """
        at = self._at
        invariant(
            at.certificate is not None, "received state rows before the state download was started"
        )
        if (chunk.height, chunk.number) != (self.height, at.number):
            raise _bad_proof(
                f"chunk {chunk.number} of height {chunk.height} is not the requested chunk"
            )
        rows = dict(chunk.rows)
        if not chunk.last and not rows:
            raise _bad_proof(f"chunk {chunk.number} is empty but is not the last chunk")
        count = at.rows + len(rows)
        if len(rows) != len(chunk.rows) or count > self._rows_max:
            raise _bad_proof(
                f"chunk {chunk.number} of the downloaded state snapshot has duplicate rows, or "
                "makes the snapshot exceed its row limit"
            )
        for key, value in rows.items():
            if key[:1] not in STATE_TABLES:
                raise _bad_proof(f"row {key.hex()} does not belong to a state table")
            if (fault := row_fault(key, value, self._genesis.engine)) is not None:
                raise _bad_proof(f"row {key.hex()} {fault}")
        self._at = replace(at, number=at.number + 1, rows=count)
        self._write({**rows})
        return chunk.last

    @property
    def _rows_max(self) -> int:
        below = 0 if horizon_of(self._target) is None else ROWS_BELOW_HORIZON_MAX
        counted = ROWS_PER_TRANSACTION_MAX * self._at.transactions + self.height
        policies = ROWS_PER_PARTICIPANT_MAX * (1 + len(self._genesis.participants))
        return 1_000 + self._first_rows + policies + counted + below

    def drop_state(self) -> None:
        """Discard the partially downloaded state but keep the blocks.

        The progress row is reset first. Rows left over after a crash are harmless, whereas resuming
        after some rows were deleted would leave the state incomplete.
        """
        self._at = replace(self._at, certificate=None, source=0, number=0, rows=0)
        self._write({schema.WINDOWS_FROM: None})
        for table in STATE_TABLES:
            self._delete(table)

    def finish(self) -> None:
        """Verify the state against the certified state root and finalize the ledger in one batch.
        On a mismatch, discard the state and raise `Refused`.
        """
        invariant(self._at.certificate is not None, "the downloaded state has no certificate")
        root = read_block(self._target, self.height).result.state_root
        findings = Findings()
        check_state(self._target, self.height, root, findings)
        if not findings.found:  # the records are certified and define each window's entries
            mark = WINDOWS_MARK.decode(self._target.get(schema.RECORD + WINDOWS_KEY) or b"")
            if windows_from(self._target) > (mark.oldest_ms, 0):
                findings.add(
                    Depth.MERKLE, schema.WINDOWS_FROM, "omits expiry windows that are still open"
                )
            entries = sum(1 for _ in self._target.scan(schema.CONSUMED))
            check_windows(self._target, entries, findings)
        if findings.found:
            self.drop_state()
            raise _bad_proof(findings.found[0].sentence())
        height = self.height.to_bytes(8, "big")
        pairs: Pairs = {
            schema.FINAL: height + self.link,
            schema.WHOLE_FROM: (self.height + 1).to_bytes(8, "big"),
            schema.JOINING: None,
        }
        self._target.write([pairs])


def _bad_proof(what: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, what)
