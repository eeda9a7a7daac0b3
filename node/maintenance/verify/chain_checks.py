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

from tallystick.contracts import id_reserved_ms
from tallystick.contracts.replay_protection import TAKES_NO_ID
from tallystick.network.proofs.merkle import Log, root_of
from tallystick.network.proofs.merkle import leaf_hash as tree_leaf
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EPOCH_STEP, OUTCOME, EpochStep, Outcome
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.wire.blocks import NO_CHANGE, VERSION, link_of
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import InvariantError, OperationalError, Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow
from tallystick.node.core.ledger.block_record import (
    BlockRecord,
    are_ended_by,
    ended_in,
    own_outcomes,
)
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import Horizon
from tallystick.node.core.ledger.state_loader import leaves_in
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.maintenance.verify.checked_reads import Damaged, account_row, read, read_block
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
    horizon: Horizon | None = None
    """The ledger's pruning boundary, which is verified against the certified first block."""
    blocks: int = 0
    """Number of blocks that could be read."""
    transactions: int = 0
    whole_from: int = 1
    """Height from which blocks must include their transactions
    (`node.core.sync.block_outlines`).
    """
    taken: int = 0
    rejected: int = 0
    ended: int = 0
    _history: Log = field(default_factory=Log)
    _time_ms: int = 0
    _open: list[tuple[int, BlockRecord]] = field(default_factory=list)
    """Blocks whose certificate is for a later block that has not been visited yet."""

    def run(self, heights: range, progress: Progress) -> None:
        """Verify the blocks in `heights`, which ends at the last final block."""
        height = heights.stop - 1
        self._begin()
        for at in heights:
            self._block(at)
            if at % _PROGRESS_BLOCKS == 0:
                progress("merkle" if self.merkle else "headers", at, height)
        for at, record in self._open:
            self._fault(
                at,
                f"its certificate is for height {record.certificate.height}, above the last final "
                "block",
            )
        progress("merkle" if self.merkle else "headers", height, height)

    def _begin(self) -> None:
        self._time_ms = self.genesis.created_ms
        first = Ledger(self.genesis, MemoryStore())
        self.link = first.link
        if self._link_row(0) != self.link:
            key = schema.at_height(schema.LINK, 0)
            self.findings.add(Depth.HEADERS, key, "does not match the genesis block hash", 0)
        self.state_root = first.state.root
        self._history.append(tree_leaf(self.link))
        if self.horizon is not None:
            self._begin_at(self.horizon)

    def _begin_at(self, horizon: Horizon) -> None:
        """Start at the pruning boundary, after verifying each validator set change from genesis."""
        for epoch in range(1, horizon.epoch + 1):
            self._opens(epoch, None)
        self.epoch, self.link = horizon.epoch, horizon.link
        self.state_root = horizon.result.state_root
        self._time_ms = horizon.header.time_ms
        try:
            self._history = Log((), horizon.first, horizon.peaks)
        except InvariantError:
            self.findings.add(
                Depth.HEADERS, schema.HORIZON, "its history tree peaks do not match its height"
            )

    def _link_row(self, height: int) -> bytes:
        """Return the stored block hash for `height`, or zeros if it is missing. The row checks
        report a missing hash separately.
        """
        try:
            found = read(self.store, schema.at_height(schema.LINK, height))
        except Damaged:
            return ZERO
        return found if found is not None and len(found) == 32 else ZERO

    def _fault(self, height: int, what: str, depth: Depth = Depth.HEADERS) -> None:
        self.findings.add(depth, schema.at_height(schema.BLOCK, height), what, height)

    # Headers and certificates

    def _block(self, height: int) -> None:
        named = self._link_row(height)
        try:
            record = read_block(self.store, height)
        except Damaged:
            # Depth 1 has reported this block. Check the next one against the stored block hash.
            self._advance(named)
            return
        self.blocks += 1
        link = link_of(record.header, record.result)
        for sentence in self._header_faults(record):
            self._fault(height, sentence)
        if link != named:
            key = schema.at_height(schema.LINK, height)
            self.findings.add(
                Depth.HEADERS, key, "does not match the hash of the stored block", height
            )
        self._certificates(height, link, record)
        if self.merkle:
            self._contents(height, record)
        self._closing(height, record)
        self.state_root = record.result.state_root
        self._time_ms = record.header.time_ms
        self._advance(link)

    def _advance(self, link: bytes) -> None:
        self.link = link
        self._history.append(tree_leaf(link))

    def _header_faults(self, record: BlockRecord) -> list[str]:
        header, genesis = record.header, self.genesis
        checks = (
            (header.version == VERSION, f"its version is {header.version}"),
            (header.chain == chain_of(genesis_hash(genesis)), "it belongs to another network"),
            (header.lane == genesis.lane, f"it belongs to lane {header.lane}"),
            (header.epoch == self.epoch, f"its epoch is {header.epoch}, expected {self.epoch}"),
            (header.parent_link == self.link, "its parent hash does not match the previous block"),
            (header.history_root == self._history.root(), "its history root is incorrect"),
            (header.time_ms >= self._time_ms, "its time is before its parent's"),
        )
        return [sentence for holds, sentence in checks if not holds]

    def _certificates(self, height: int, link: bytes, record: BlockRecord) -> None:
        """Verify every stored quorum certificate for this block. Earlier blocks that have no
        certificate of their own may each store one for it.

        These certificates can differ if some blocks came from other nodes.
        """
        certificate = record.certificate
        if not certificate.commits:
            self._fault(height, "its certificate contains prepare votes instead of commit votes")
        elif certificate.height < height:
            self._fault(height, f"its certificate is for the earlier height {certificate.height}")
        else:
            self._open.append((height, record))
        due = [(at, each) for at, each in self._open if each.certificate.height == height]
        self._open = [each for each in self._open if each[1].certificate.height != height]
        judged: dict[Certificate, str | None] = {}
        for at, each in due:
            attached = each.certificate
            if attached not in judged:
                judged[attached] = self._fault_of(attached, link, record)
            if (fault := judged[attached]) is not None:
                self._fault(at, fault)

    def _fault_of(self, certificate: Certificate, link: bytes, record: BlockRecord) -> str | None:
        if certificate.link != link:
            return "its certificate is for another block"
        if certificate.epoch != record.header.epoch:
            return f"its certificate is for the wrong epoch, {certificate.epoch}"
        try:
            self.epochs.check(certificate)
        except Refused as refused:
            return f"its certificate is invalid: {refused.detail}"
        return None

    def _closing(self, height: int, record: BlockRecord) -> None:
        """If the block is the last of its epoch, check that the stored validator set for the next
        epoch is the one that the block commits to.
        """
        if record.result.next_epoch != NO_CHANGE:
            self.epoch += 1
            self._opens(self.epoch, record)

    def _opens(self, epoch: int, closing: BlockRecord | None) -> None:
        """Verify an epoch's stored validator set against the last block of the previous epoch.

        If that block was pruned (`closing` is None), only the certificate stored with the validator
        set is checked.
        """
        key = schema.at_height(schema.EPOCH, epoch)
        height = None if closing is None else closing.header.height
        try:
            stored = read(self.store, key)
            if stored is None:
                raise Damaged("is missing")
            step = EPOCH_STEP.decode(stored)
            if closing is not None and step != _step_of(closing, step.members):
                raise Damaged(f"does not match block {height}")
            self.epochs.follow(step)
        except (Damaged, Refused) as fault:
            what = fault.detail if isinstance(fault, Refused) else str(fault)
            self.findings.add(Depth.HEADERS, key, what, height)

    # Block contents

    def _contents(self, height: int, record: BlockRecord) -> None:
        outcomes = record.outcomes
        ids = self._ids(height, record)
        if root_of(ids) != record.header.tx_root:
            self._fault(height, "its transactions do not match its transaction root", Depth.MERKLE)
        if root_of([tree_leaf(each) for each in outcomes]) != record.result.receipts_root:
            self._fault(height, "its outcomes do not match its receipts root", Depth.MERKLE)
        with suppress(Refused):  # a malformed outcome is reported below
            if (ended := ended_in(record)) and not are_ended_by(ended, record):
                self._fault(height, "its ended payments do not match its outcomes", Depth.MERKLE)
        self.transactions += len(ids)
        for index, encoded in enumerate(outcomes):
            try:
                outcome = OUTCOME.decode(encoded)
            except Refused as refused:
                sentence = f"outcome {index} does not decode: {refused.detail}"
                self._fault(height, sentence, Depth.MERKLE)
                continue
            if index < len(ids):
                self._consumed(record, index, outcome)
            else:
                self._ended(record, index, outcome)

    def _ids(self, height: int, record: BlockRecord) -> list[bytes]:
        """Return the hashes of the block's transactions. If a transaction is not stored, its hash
        is taken from its recorded outcome.

        Missing transactions are allowed only below the snapshot from which the node joined.
        """
        if is_whole(record):
            return [body_id(raw) for raw in record.bodies]
        if height >= self.whole_from:
            self._fault(height, "some of its transactions are missing", Depth.MERKLE)
        try:
            outcomes = [OUTCOME.decode(encoded) for encoded in own_outcomes(record)]
            kept = [raw or None for raw in record.bodies]
            if any(
                raw is None and each.reason in TAKES_NO_ID
                for raw, each in zip(kept, outcomes, strict=True)
            ):
                self._fault(height, "a transaction that used no id is missing", Depth.MERKLE)
            return [
                each.body_id if raw is None else body_id(raw)
                for raw, each in zip(kept, outcomes, strict=True)
            ]
        except (Refused, ValueError):
            return []  # reported by the root and outcome checks

    def _consumed(self, record: BlockRecord, index: int, outcome: Outcome) -> None:
        """Verify the index row that marks this transaction as processed and records its
        position.
        """
        height, time_ms = record.header.height, record.header.time_ms
        takes_id = outcome.reason not in TAKES_NO_ID
        if takes_id:
            key, digest = schema.TAKEN + outcome.account + outcome.id, outcome.digest
        else:
            key, digest = schema.REJECTED + outcome.body_id, b""
        try:
            found = read(self.store, key)
        except Damaged as damaged:
            return self.findings.add(Depth.MERKLE, key, str(damaged), height)
        if found is None:
            return self.findings.add(
                Depth.MERKLE, key, f"transaction {index} has no index row", height
            )
        at = schema.place_in(found, len(digest)) if len(found) == len(digest) + 20 else (0, 0, 0)
        free_ms = time_ms + id_reserved_ms(self.genesis.parameters)
        if takes_id and at[0] > height and at[2] > free_ms:
            return None  # a later block reused the id, and the row is checked there
        self.taken += takes_id
        self.rejected += not takes_id
        if (found[: len(digest)], at[:2]) != (digest, (height, index)) or (
            takes_id and at[2] != time_ms
        ):
            self.findings.add(
                Depth.MERKLE, key, f"does not match the position of transaction {index}", height
            )
        return None

    def _ended(self, record: BlockRecord, index: int, outcome: Outcome) -> None:
        """Verify the index entry that points to the final outcome of a payment that was held for
        manual review.
        """
        height, key = record.header.height, schema.ENDED + outcome.digest
        self.ended += 1
        try:
            found = read(self.store, key)
        except Damaged as damaged:
            return self.findings.add(Depth.MERKLE, key, str(damaged), height)
        if found != schema.place(height, index, record.header.time_ms):
            self.findings.add(
                Depth.MERKLE, key, f"does not match the position of outcome {index}", height
            )
        return None


def _step_of(closing: BlockRecord, members: EpochMembers) -> EpochStep:
    return EpochStep(closing.header, closing.result, closing.certificate, members)


def check_state(store: Store, height: int, certified: bytes, findings: Findings) -> bytes:
    """Compute and return the root of the stored accounts and records. Add a finding if it differs
    from the last certified state root, or from the genesis root at height 0.
    """

    def looked_at(account: bytes, stored: bytes) -> AccountRow:
        row = account_row(stored)
        if 0 <= row.height <= height:
            return row
        fault = f"was written at height {row.height}"
        findings.add(Depth.MERKLE, schema.ACCOUNT + account, fault, row.height)
        return AccountRow(0, row.seed, row.value)

    state = StateMap()
    try:
        state.load(leaves_in(store, looked_at))
    except (Damaged, OperationalError, InvariantError) as error:
        findings.add(
            Depth.MERKLE, b"", f"cannot read the complete state: {error}", table="accounts"
        )
        return ZERO
    if state.root != certified:
        what = (
            "the stored accounts and records do not match the certified state root"
            if height
            else "the stored accounts and records do not match the genesis state"
        )
        findings.add(Depth.MERKLE, b"", what, height, table="accounts")
    return state.root
