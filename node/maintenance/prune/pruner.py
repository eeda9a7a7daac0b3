"""Moves old blocks from the ledger into an archive.

A block can be pruned when both of these conditions hold:

- Its ids are no longer reserved (`contracts.deadlines`), so no decision can depend on it.
- There is a checkpoint above it.

A pending payment never delays pruning. An instruction is found through its state record. A held
`Payment` is found only through its id's row, and normally ends long before that row is pruned.
After an outage it may not, so the pruner copies it to a separate row (`schema.CARRIED`).

The block is deleted together with its used-id rows, leaving the pruning boundary
(`node.core.ledger.pruning_boundary`) and the state. An expiry window's entries are deleted once all
blocks that could contribute to it are pruned, and its root is kept.

A block range is durable in the archive before any of it is deleted. Deletion proceeds in small
atomic writes, so an interrupted run can simply be repeated. `online_pruner` does this on a running
node, and `unarchive` reverses it.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from tallystick.common.errors import OperationalError, require_present
from tallystick.contracts.deadlines import id_reuse_cutoff_ms
from tallystick.contracts.replay_protection import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WINDOWS_MARK, window_start
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.proofs.pending_records import PENDING_RECORD, PendingRecord, PendingState
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import NO_ACCOUNT, Payment
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.pruning_boundary import (
    HORIZON,
    PruningBoundary,
    advance_boundary,
    first_stored_height,
    first_stored_window_row,
    load_boundary,
)
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.core.sync.block_outlines import get_body_ids
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES, Row
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    decode_final_row,
    read_block,
)
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress

STEP_ROWS: Final = 1_024
"""Rows deleted per write, rounded up to a whole block. Takes 1 to 2 ms on the writer thread."""

WINDOW_STEPS: Final = 16
"""Deletion writes prepared at a time for expiry window entries, covering about as many payments as
one segment.
"""

_PAYMENT_KIND: Final = NUMBER_BY_KIND[Payment]
_decode_outcome = OUTCOME.decode_trusted
"""Skips the check for canonical encoding, which was done when the block was certified."""


@dataclass(frozen=True, slots=True)
class PrunableRange:
    """A range of old blocks that can be pruned, sized to fill about one archive file."""

    read_at_height: int
    """Height of the last final block when the rows were read. The core rechecks rows that later
    blocks changed (`Ledger.prune_rows`).
    """
    first_height: int
    last_height: int
    rows: list[Row]
    """Rows for the archive: the preceding pruning boundary, if any, and the stored blocks. Outlines
    are included, so that blocks archived before a snapshot join can be restored below them.
    """
    records: list[BlockRecord]
    steps: list[Pairs]
    """Deletions to apply to the ledger afterwards, one step per write."""
    span_ms: int
    """Block time from the first to the last of these blocks."""
    is_full: bool
    """True if the range reached the size limit, so more blocks may be prunable."""


@dataclass(frozen=True, slots=True)
class PruneResult:
    """The result of pruning blocks or restoring them from the archive."""

    first: int
    """Height of the first block that the ledger has now."""
    blocks: int
    """Number of blocks that were moved."""
    files: int
    missing_ranges: tuple[str, ...] = ()
    """After a restore, one message per gap and per damaged file."""


def find_prunable_range(
    store: Store,
    genesis: Genesis,
    keep_ms: int = 0,
    can_reuse_ids: Callable[[int], bool] = lambda time_ms: True,
) -> PrunableRange | None:
    """Return the oldest range of blocks that can be pruned, or None.

    Blocks younger than `keep_ms` are always kept. `can_reuse_ids` reports whether ids used at a
    given block time may have been reused since (`UsedIds.may_be_reused`), in which case each id
    is looked up.

    Reads only immutable rows, so it is safe on any thread. Raises `OperationalError` if the ledger
    is unreadable or its transactions do not match the certified ones.
    """
    final_height = _read_final_height(store)
    cutoff_ms = _compute_cutoff_ms(store, genesis, final_height, keep_ms)
    # While blocks are being produced, a held payment is resolved within this time of being ordered.
    ended_ms = cutoff_ms + genesis.parameters.max_validity_ms + genesis.parameters.window_ms
    newest_checkpoint = store.get(schema.CHECKPOINT_NEWEST)
    max_height = final_height - 1
    if newest_checkpoint is not None:
        max_height = min(max_height, int.from_bytes(newest_checkpoint, "big"))
    boundary = load_boundary(store)
    rows = [] if boundary is None else [(schema.HORIZON, HORIZON.encode(boundary))]
    first_height = next_height = first_stored_height(store)
    deletions = _DeletionSteps(store, boundary, can_reuse_ids, ended_ms)
    records: list[BlockRecord] = []
    size = 0
    while next_height <= max_height and size < SEGMENT_BYTES:
        record = _require_block(store, next_height)
        if record.header.time_ms >= cutoff_ms:
            break  # block times never decrease
        if merkle_root(get_body_ids(record)) != record.header.tx_root:
            raise OperationalError(
                f"the transactions of block {next_height} are damaged, so it was not archived. Run "
                "`tallystick ledger repair`"
            )
        outcomes = [_decode_outcome(encoded) for encoded in record.outcomes]
        value = msgspec.msgpack.encode(record)
        rows.append((schema.height_key(schema.BLOCK, next_height), value))
        deletions.add_block(record, outcomes)
        records.append(record)
        size += len(value)
        next_height += 1
    if next_height == first_height:
        return None
    span_ms = records[-1].header.time_ms - records[0].header.time_ms
    return PrunableRange(
        read_at_height=final_height,
        first_height=first_height,
        last_height=next_height - 1,
        rows=rows,
        records=records,
        steps=deletions.finish(),
        span_ms=span_ms,
        is_full=size >= SEGMENT_BYTES,
    )


def plan_window_deletions(store: Store, genesis: Genesis) -> list[Pairs]:
    """Return the next batches of deletions for replay protection entries that are obsolete because
    their blocks have been pruned.

    An expiry window's entries are deleted once all of its blocks are pruned. Each batch takes one
    write. Call again for any entries that remain.
    """
    boundary = load_boundary(store)
    window_ms = genesis.parameters.window_ms
    if boundary is None:
        return []
    mark = require_present(
        store.get(schema.RECORD + WINDOWS_KEY),
        "the state record that tracks expiry windows is missing",
    )
    end_ms = min(boundary.header.time_ms, WINDOWS_MARK.decode(mark).oldest_ms)
    start_ms, row_number = first_stored_window_row(store)
    if not start_ms:
        start_ms = window_start(genesis.created_ms, window_ms)
    batches: list[Pairs] = []
    while start_ms + window_ms <= end_ms and len(batches) < WINDOW_STEPS:
        batch: Pairs = {}
        for _ in range(STEP_ROWS):
            key = schema.window_row_key(start_ms, row_number)
            if store.get(key) is not None:
                batch[key] = None
                row_number += 1
                continue
            start_ms += window_ms  # this window has no more rows
            row_number = 0
            if start_ms + window_ms > end_ms:
                break
        batch[schema.WINDOWS_FROM] = schema.pack_window_row(start_ms, row_number)
        batches.append(batch)
    return batches


def prune(
    store: WritableStore,
    genesis: Genesis,
    archive: Archive,
    progress: Progress = ignore_progress,
    keep_ms: int = 0,
    record_ids: Callable[[list[BlockRecord]], None] | None = None,
) -> PruneResult:
    """Move all prunable blocks to the archive and return the result. On `OperationalError`, the
    progress made so far is kept. `record_ids` receives each range before it is deleted.
    """
    old_first_height = first_stored_height(store)
    file_count = 0
    while (block_range := find_prunable_range(store, genesis, keep_ms)) is not None:
        archive.write_segment(block_range.first_height, block_range.last_height, block_range.rows)
        if record_ids is not None:
            record_ids(block_range.records)
        file_count += 1
        for batch in block_range.steps:
            store.write([batch])
        progress("archive", block_range.last_height, 0)
    while batches := plan_window_deletions(store, genesis):
        for batch in batches:
            store.write([batch])
    first_height = first_stored_height(store)
    return PruneResult(first_height, first_height - old_first_height, file_count)


class _DeletionSteps:
    """Splits the deletion of old blocks into small atomic write batches. Each batch deletes whole
    blocks and records the ledger's new first block.
    """

    def __init__(
        self,
        store: Store,
        boundary: PruningBoundary | None,
        can_reuse_ids: Callable[[int], bool],
        ended_ms: int,
    ) -> None:
        """Start at `boundary`. Carry over the held payments that did not end before `ended_ms`."""
        self._ended_ms = ended_ms
        self._carried_rows: Pairs = {}
        self._store = store
        self._can_reuse_ids = can_reuse_ids
        self._boundary = boundary
        self._steps: list[Pairs] = []
        self._pairs: Pairs = {}
        self._block_hashes = [] if boundary is not None else [_require_block_hash(store, 0)]
        self._last_record: BlockRecord | None = None

    def add_block(self, record: BlockRecord, outcomes: Sequence[Outcome]) -> None:
        """Add the rows of the next block to the current batch of deletions.

        `outcomes` are the block's decoded transaction outcomes.
        """
        height = record.header.height
        self._block_hashes.append(_require_block_hash(self._store, height))
        self._pairs.update(dict.fromkeys(self._iter_block_keys(record, outcomes)))
        self._carry_over_held_payments(record, outcomes)
        self._last_record = record
        if len(self._pairs) >= STEP_ROWS:
            self._finish_step()

    def finish(self) -> list[Pairs]:
        if self._pairs:
            self._finish_step()
        return self._steps

    def _finish_step(self) -> None:
        last_record = require_present(self._last_record, "pruning step contains no block")
        self._boundary = advance_boundary(
            self._boundary, last_record.header, last_record.result, self._block_hashes
        )
        self._pairs[schema.HORIZON] = HORIZON.encode(self._boundary)
        self._steps.append(self._pairs)
        self._pairs, self._block_hashes = {}, []

    def _iter_block_keys(self, record: BlockRecord, outcomes: Sequence[Outcome]) -> Iterator[bytes]:
        """Yield the keys of all ledger rows that belong only to this block."""
        height = record.header.height
        for table in (schema.BLOCK, schema.LINK):
            yield schema.height_key(table, height)
        checkpoint_key = schema.height_key(schema.CHECKPOINT, height)
        if self._store.get(checkpoint_key) is not None:
            yield checkpoint_key  # a newer one covers the same blocks
        owns_all_ids = not self._can_reuse_ids(record.header.time_ms)
        for outcome in outcomes:
            if outcome.cause != Cause.TRANSACTION:
                yield schema.ENDED + outcome.digest
                continue
            if outcome.reason in ID_NOT_CONSUMED_REASONS:
                yield schema.REJECTED + outcome.body_id
                continue
            key = schema.TAKEN + outcome.account + outcome.id
            if owns_all_ids or self._is_id_indexed_at(key, height):
                yield key

    def _carry_over_held_payments(self, record: BlockRecord, outcomes: Sequence[Outcome]) -> None:
        """Keep the block's held payments that their payers may still look up, and delete the rows
        of those that the block ended.
        """
        for outcome in outcomes:
            if outcome.kind != _PAYMENT_KIND:
                continue
            key = schema.CARRIED + outcome.account + outcome.id
            if outcome.cause != Cause.TRANSACTION:
                stored = (
                    self._carried_rows[key] if key in self._carried_rows else self._store.get(key)
                )
                # A later payment can have reused the id.
                if stored and PENDING_RECORD.decode_trusted(stored).digest == outcome.digest:
                    self._pairs[key] = self._carried_rows[key] = None
            elif not (
                outcome.final or _has_ended_before(self._store, outcome.digest, self._ended_ms)
            ):
                pending_record = PendingRecord(
                    format=1,
                    state=int(PendingState.REVIEW),
                    digest=outcome.digest,
                    reserved=(),
                    instruction=record.bodies[outcome.index],
                    until_ms=0,
                    due=(0, 0),
                    height=outcome.height,
                    capturer=NO_ACCOUNT,
                    reason=outcome.reason,
                )
                self._pairs[key] = self._carried_rows[key] = PENDING_RECORD.encode(pending_record)

    def _is_id_indexed_at(self, key: bytes, height: int) -> bool:
        """Return whether an id's row still points to this block. A later one may have reused it."""
        stored = self._store.get(key)
        return stored is not None and schema.unpack_position(stored, 32)[0] == height


def _read_final_height(store: Store) -> int:
    try:
        return decode_final_row(store.get(schema.FINAL))[0]
    except CorruptRowError as error:
        raise OperationalError(f"the database record of the last final block {error}") from None


def _compute_cutoff_ms(store: Store, genesis: Genesis, final_height: int, keep_ms: int) -> int:
    """Return the pruning cutoff time. Only blocks older than this may be pruned."""
    if not final_height:
        return 0
    time_ms = _require_block(store, final_height).header.time_ms
    return min(id_reuse_cutoff_ms(time_ms, genesis.parameters), time_ms - keep_ms)


def _has_ended_before(store: Store, digest: bytes, time_ms: int) -> bool:
    stored = store.get(schema.ENDED + digest)
    return stored is not None and schema.unpack_position(stored, 0)[2] < time_ms


def _require_block(store: Store, height: int) -> BlockRecord:
    try:
        return read_block(store, height)
    except CorruptRowError as error:
        raise OperationalError(
            f"block {height} {error}: run `tallystick ledger verify` for details"
        ) from None


def _require_block_hash(store: Store, height: int) -> bytes:
    return require_present(
        store.get(schema.height_key(schema.LINK, height)), "stored block has no block hash row"
    )
