"""Verifies the stored chain of blocks. Each block is checked against its parent, its quorum
certificate and its own transactions.

These are verification depths 2 and 3. They cover the blocks from genesis or the pruning boundary to
the last final block.

A block may carry the certificate of a later block, which is then checked when the scan reaches that
block. To keep one error from producing many findings, the child of a damaged block is checked
against the stored block hash. `reexecution` re-executes the blocks.
"""

from contextlib import suppress
from dataclasses import dataclass, field

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.replay_protection import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.merkle import Peaks, merkle_root
from tallystick.network.proofs.merkle import leaf_hash as tree_leaf
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EPOCH_STEP, OUTCOME, EpochStep, Outcome
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.wire.blocks import NO_CHANGE, VERSION, compute_link
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow
from tallystick.node.core.ledger.block_record import (
    BlockRecord,
    get_ended_payments,
    matches_ended_outcomes,
    transaction_outcomes,
)
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import PruningBoundary
from tallystick.node.core.ledger.state_loader import iter_state_leaves
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import has_all_transactions
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    decode_account_row,
    read,
    read_block,
)
from tallystick.node.maintenance.verify.findings import Depth, Findings, Progress
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.storage.memory_store import MemoryStore

_PROGRESS_BLOCKS = 200


@dataclass(slots=True)
class ChainVerifier:
    """Verifies the chain in a single pass. If `merkle` is False, only headers are checked."""

    store: Store
    genesis: Genesis
    epochs: Epochs
    findings: Findings
    merkle: bool
    link: bytes = ZERO
    """Hash of the last block visited."""
    epoch: int = 0
    """Epoch of the next block."""
    state_root: bytes = ZERO
    """State root of the last readable block."""
    boundary: PruningBoundary | None = None
    """The ledger's pruning boundary, which is verified against the certified first block."""
    block_count: int = 0
    """Number of blocks that could be read."""
    transaction_count: int = 0
    complete_from: int = 1
    """Height from which blocks must include their transactions (see `block_outlines`)."""
    used_id_count: int = 0
    rejected_count: int = 0
    ended_count: int = 0
    _history: Peaks = field(default_factory=Peaks)
    _chain: int = 0
    _time_ms: int = 0
    _awaiting_certificate: list[tuple[int, BlockRecord]] = field(default_factory=list)
    """Blocks whose certificate is for a later block that has not been visited yet."""

    def run(self, heights: range, progress: Progress) -> None:
        """Verify the blocks in `heights`, which ends at the last final block."""
        last_height = heights.stop - 1
        stage = "merkle" if self.merkle else "headers"
        self._start_at_genesis()
        for height in heights:
            self._verify_block(height)
            if height % _PROGRESS_BLOCKS == 0:
                progress(stage, height, last_height)
        for height, record in self._awaiting_certificate:
            self._report_block_error(
                height,
                f"its certificate is for height {record.certificate.height}, above the last final "
                "block",
            )
        progress(stage, last_height, last_height)

    def _start_at_genesis(self) -> None:
        self._time_ms = self.genesis.created_ms
        genesis_ledger = Ledger(self.genesis, MemoryStore())
        self._chain = genesis_ledger.chain
        self.link = genesis_ledger.link
        if self._read_stored_hash(0) != self.link:
            key = schema.height_key(schema.LINK, 0)
            self.findings.add(Depth.HEADERS, key, "does not match the genesis block hash", 0)
        self.state_root = genesis_ledger.state.root
        self._history.extend([tree_leaf(self.link)])
        if self.boundary is not None:
            self._start_at_boundary(self.boundary)

    def _start_at_boundary(self, boundary: PruningBoundary) -> None:
        """Start at the pruning boundary, after verifying each validator set change from genesis."""
        for epoch in range(1, boundary.epoch + 1):
            self._verify_validator_set(epoch, None)
        self.epoch, self.link = boundary.epoch, boundary.link
        self.state_root = boundary.result.state_root
        self._time_ms = boundary.header.time_ms
        try:
            self._history = Peaks(boundary.first, boundary.peaks)
        except InvariantError:
            self.findings.add(
                Depth.HEADERS, schema.HORIZON, "its history tree peaks do not match its height"
            )

    def _read_stored_hash(self, height: int) -> bytes:
        """Return the stored block hash for `height`, or zeros if it is missing. The row checks
        report a missing hash separately.
        """
        try:
            value = read(self.store, schema.height_key(schema.LINK, height))
        except CorruptRowError:
            return ZERO
        return value if value is not None and len(value) == 32 else ZERO

    def _report_block_error(self, height: int, message: str, depth: Depth = Depth.HEADERS) -> None:
        self.findings.add(depth, schema.height_key(schema.BLOCK, height), message, height)

    # Headers and certificates

    def _verify_block(self, height: int) -> None:
        stored_hash = self._read_stored_hash(height)
        try:
            record = read_block(self.store, height)
        except CorruptRowError:
            # Depth 1 has reported this block. Check the next one against the stored block hash.
            self._advance(stored_hash)
            return
        self.block_count += 1
        block_hash = compute_link(record.header, record.result)
        for message in self._find_header_errors(record):
            self._report_block_error(height, message)
        if block_hash != stored_hash:
            key = schema.height_key(schema.LINK, height)
            self.findings.add(
                Depth.HEADERS, key, "does not match the hash of the stored block", height
            )
        self._verify_certificates(height, block_hash, record)
        if self.merkle:
            self._verify_contents(height, record)
        if record.result.next_epoch != NO_CHANGE:
            self.epoch += 1
            self._verify_validator_set(self.epoch, record)
        self.state_root = record.result.state_root
        self._time_ms = record.header.time_ms
        self._advance(block_hash)

    def _advance(self, link: bytes) -> None:
        self.link = link
        self._history.extend([tree_leaf(link)])

    def _find_header_errors(self, record: BlockRecord) -> list[str]:
        header, genesis = record.header, self.genesis
        checks = (
            (header.version == VERSION, f"its version is {header.version}"),
            (header.chain == self._chain, "it belongs to another network"),
            (header.lane == genesis.lane, f"it belongs to lane {header.lane}"),
            (header.epoch == self.epoch, f"its epoch is {header.epoch}, expected {self.epoch}"),
            (header.parent_link == self.link, "its parent hash does not match the previous block"),
            (header.history_root == self._history.root(), "its history root is incorrect"),
            (header.time_ms >= self._time_ms, "its time is before its parent's"),
        )
        return [message for is_valid, message in checks if not is_valid]

    def _verify_certificates(self, height: int, block_hash: bytes, record: BlockRecord) -> None:
        """Verify every stored quorum certificate for this block. Earlier blocks that have no
        certificate of their own may each store one for it.

        These certificates can differ if some blocks came from other nodes.
        """
        certificate = record.certificate
        if not certificate.commits:
            self._report_block_error(
                height, "its certificate contains prepare votes instead of commit votes"
            )
        elif certificate.height < height:
            self._report_block_error(
                height, f"its certificate is for the earlier height {certificate.height}"
            )
        else:
            self._awaiting_certificate.append((height, record))
        covered_blocks = [
            (block_height, block)
            for block_height, block in self._awaiting_certificate
            if block.certificate.height == height
        ]
        self._awaiting_certificate = [
            (block_height, block)
            for block_height, block in self._awaiting_certificate
            if block.certificate.height != height
        ]
        errors: dict[Certificate, str | None] = {}
        for block_height, block in covered_blocks:
            stored_certificate = block.certificate
            if stored_certificate not in errors:
                errors[stored_certificate] = self._find_certificate_error(
                    stored_certificate, block_hash, record
                )
            if (error := errors[stored_certificate]) is not None:
                self._report_block_error(block_height, error)

    def _find_certificate_error(
        self, certificate: Certificate, link: bytes, record: BlockRecord
    ) -> str | None:
        if certificate.link != link:
            return "its certificate is for another block"
        if certificate.epoch != record.header.epoch:
            return f"its certificate is for the wrong epoch, {certificate.epoch}"
        try:
            self.epochs.verify_certificate(certificate)
        except Refused as error:
            return f"its certificate is invalid: {error.detail}"
        return None

    def _verify_validator_set(self, epoch: int, closing_block: BlockRecord | None) -> None:
        """Verify an epoch's stored validator set against the last block of the previous epoch.

        If that block was pruned (`closing_block` is None), only the certificate stored with the
        validator set is checked.
        """
        key = schema.height_key(schema.EPOCH, epoch)
        height = None if closing_block is None else closing_block.header.height
        try:
            row = read(self.store, key)
            if row is None:
                raise CorruptRowError("is missing")
            step = EPOCH_STEP.decode(row)
            if closing_block is not None and step != _build_epoch_step(closing_block, step.members):
                raise CorruptRowError(f"does not match block {height}")
            self.epochs.apply_epoch_step(step)
        except (CorruptRowError, Refused) as error:
            message = error.detail if isinstance(error, Refused) else str(error)
            self.findings.add(Depth.HEADERS, key, message, height)

    # Block contents

    def _verify_contents(self, height: int, record: BlockRecord) -> None:
        outcomes = record.outcomes
        ids = self._collect_body_ids(height, record)
        if merkle_root(ids) != record.header.tx_root:
            self._report_block_error(
                height, "its transactions do not match its transaction root", Depth.MERKLE
            )
        outcome_leaves = [tree_leaf(encoded) for encoded in outcomes]
        if merkle_root(outcome_leaves) != record.result.receipts_root:
            self._report_block_error(
                height, "its outcomes do not match its receipts root", Depth.MERKLE
            )
        with suppress(Refused):  # a malformed outcome is reported below
            ended_payments = get_ended_payments(record)
            if ended_payments and not matches_ended_outcomes(ended_payments, record):
                self._report_block_error(
                    height, "its ended payments do not match its outcomes", Depth.MERKLE
                )
        self.transaction_count += len(ids)
        for index, encoded in enumerate(outcomes):
            try:
                outcome = OUTCOME.decode(encoded)
            except Refused as error:
                message = f"outcome {index} does not decode: {error.detail}"
                self._report_block_error(height, message, Depth.MERKLE)
                continue
            if index < len(ids):
                self._verify_transaction_index(record, index, outcome)
            else:
                self._verify_final_outcome_index(record, index, outcome)

    def _collect_body_ids(self, height: int, record: BlockRecord) -> list[bytes]:
        """Return the hashes of the block's transactions. If a transaction is not stored, its hash
        is taken from its recorded outcome.

        Missing transactions are allowed only below the snapshot from which the node joined.
        """
        if has_all_transactions(record):
            return [body_id(raw) for raw in record.bodies]
        if height >= self.complete_from:
            self._report_block_error(height, "some of its transactions are missing", Depth.MERKLE)
        try:
            outcomes = [OUTCOME.decode(encoded) for encoded in transaction_outcomes(record)]
            stored_bodies = [raw or None for raw in record.bodies]
            if any(
                raw is None and outcome.reason in ID_NOT_CONSUMED_REASONS
                for raw, outcome in zip(stored_bodies, outcomes, strict=True)
            ):
                self._report_block_error(
                    height, "a transaction that used no id is missing", Depth.MERKLE
                )
            return [
                outcome.body_id if raw is None else body_id(raw)
                for raw, outcome in zip(stored_bodies, outcomes, strict=True)
            ]
        except (Refused, ValueError):
            return []  # reported by the root and outcome checks

    def _verify_transaction_index(self, record: BlockRecord, index: int, outcome: Outcome) -> None:
        """Verify the index row that records this transaction's position."""
        height, time_ms = record.header.height, record.header.time_ms
        uses_id = outcome.reason not in ID_NOT_CONSUMED_REASONS
        if uses_id:
            key, digest = schema.TAKEN + outcome.account + outcome.id, outcome.digest
        else:
            key, digest = schema.REJECTED + outcome.body_id, b""
        try:
            row = read(self.store, key)
        except CorruptRowError as error:
            self.findings.add(Depth.MERKLE, key, str(error), height)
            return
        if row is None:
            self.findings.add(Depth.MERKLE, key, f"transaction {index} has no index row", height)
            return
        row_height = row_index = row_time_ms = 0
        if len(row) == len(digest) + 20:  # the digest, then a packed position
            row_height, row_index, row_time_ms = schema.unpack_position(row, len(digest))
        reusable_ms = time_ms + id_reservation_ms(self.genesis.parameters)
        if uses_id and row_height > height and row_time_ms > reusable_ms:
            return  # a later block reused the id, and the row is checked there
        if uses_id:
            self.used_id_count += 1
        else:
            self.rejected_count += 1
        is_same_transaction = row.startswith(digest) and (row_height, row_index) == (height, index)
        if not is_same_transaction or (uses_id and row_time_ms != time_ms):
            self.findings.add(
                Depth.MERKLE, key, f"does not match the position of transaction {index}", height
            )

    def _verify_final_outcome_index(
        self, record: BlockRecord, index: int, outcome: Outcome
    ) -> None:
        """Verify the index row that points to the final outcome of a held payment."""
        height = record.header.height
        key = schema.ENDED + outcome.digest
        self.ended_count += 1
        try:
            row = read(self.store, key)
        except CorruptRowError as error:
            self.findings.add(Depth.MERKLE, key, str(error), height)
            return
        if row != schema.pack_position(height, index, record.header.time_ms):
            self.findings.add(
                Depth.MERKLE, key, f"does not match the position of outcome {index}", height
            )


def _build_epoch_step(closing_block: BlockRecord, members: EpochMembers) -> EpochStep:
    return EpochStep(closing_block.header, closing_block.result, closing_block.certificate, members)


def check_state(store: Store, height: int, certified_root: bytes, findings: Findings) -> bytes:
    """Compute and return the root of the stored accounts and records. Add a finding if it differs
    from the last certified state root, or from the genesis root at height 0.
    """

    def decode_checked_row(account: bytes, stored: bytes) -> AccountRow:
        row = decode_account_row(stored)
        if 0 <= row.height <= height:
            return row
        message = f"was written at height {row.height}"
        findings.add(Depth.MERKLE, schema.ACCOUNT + account, message, row.height)
        return AccountRow(0, row.seed, row.value)

    state = StateMap()
    try:
        state.load(iter_state_leaves(store, decode_checked_row))
    except (CorruptRowError, OperationalError, InvariantError) as error:
        findings.add(
            Depth.MERKLE, b"", f"cannot read the complete state: {error}", table="accounts"
        )
        return ZERO
    if state.root != certified_root:
        message = (
            "the stored accounts and records do not match the certified state root"
            if height
            else "the stored accounts and records do not match the genesis state"
        )
        findings.add(Depth.MERKLE, b"", message, height, table="accounts")
    return state.root
