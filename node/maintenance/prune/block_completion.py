"""Fills in the transactions of blocks that were stored without them. The transactions come from a
damaged ledger, an archive or the validators.

Such a block is called an outline. Its certified header contains the transaction root, so matching
transactions can be accepted from any source. This module sets the order of the sources and records
the height from which the ledger has full blocks. Outlines come from `snapshot_download` and
`unarchive`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Height
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import (
    BlockRecord,
    attach_ended_payments,
    attach_incoming_findings,
    get_ended_payments,
    get_incoming_findings,
    matches_ended_outcomes,
)
from tallystick.node.core.ledger.pruning_boundary import (
    PruningBoundary,
    first_complete_height,
    first_stored_height,
)
from tallystick.node.core.messages import Blocks, BlocksRequest, Outlines
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.core.sync.block_outlines import build_outline, has_all_transactions
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES
from tallystick.node.maintenance.height_set import HeightSet
from tallystick.node.maintenance.ports import SnapshotSources, WritableStore
from tallystick.node.maintenance.prune.archive import ArchivedBlocks
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    read_block,
    read_boundary,
)
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress

STEP_BLOCKS: Final = 64
"""Blocks per request, working downwards. The range shrinks if no validator has all of it."""

ATTEMPTS_PER_VALIDATOR: Final = 2
"""A validator that was rate limiting should have capacity again by the second attempt."""


RecordFinder = Callable[[int], Iterable[BlockRecord]]
"""Returns a source's records for a height, unverified and possibly without transactions."""


class LocalBlocks:
    """The blocks that remain in a node's local ledger and archive, possibly damaged. Callers must
    verify them against certificates.
    """

    def __init__(self, source: Store | None, archived: ArchivedBlocks | None) -> None:
        self._source = source
        self._archived = archived

    @property
    def reaches_genesis(self) -> bool:
        """Whether the archive has every block from 1 to the start of the ledger, so that the chain
        can be re-executed from genesis.
        """
        try:
            boundary = None if self._source is None else read_boundary(self._source)
        except CorruptRowError:
            return False
        archived = self._archived
        return (
            boundary is not None
            and archived is not None
            and archived.covers_up_to(boundary.header.height)
        )

    def find_records(self, height: int) -> Iterator[BlockRecord]:
        """Yield every local copy of the block at `height`, first from the ledger and then from the
        archive.

        Implements `RecordFinder`.
        """
        if self._source is not None:
            with suppress(CorruptRowError):
                yield read_block(self._source, height)
        if self._archived is not None:
            yield from self._archived.find_records(height)

    def find_history_start(self, genesis_link: bytes) -> tuple[PruningBoundary | None] | None:
        """Return where the local ledger's block history starts, or None if that cannot be
        determined.

        The result is a 1-tuple with the pruning boundary, or `(None,)` if the ledger was never
        pruned. If the ledger is unreadable, the end of the archive is used instead.
        """
        if self._source is not None:
            with suppress(CorruptRowError):
                return (read_boundary(self._source),)
        boundary = (
            None if self._archived is None else self._archived.find_end_boundary(genesis_link)
        )
        return None if boundary is None else (boundary,)

    def read_epoch_steps(self, epoch: int) -> list[EpochStep] | None:
        """Return the validator set changes up to `epoch`, or None if one is unreadable."""
        try:
            return [self._read_epoch_step(index + 1) for index in range(epoch)]
        except CorruptRowError:
            return None

    def _read_epoch_step(self, epoch: int) -> EpochStep:
        try:
            stored = (
                None
                if self._source is None
                else self._source.get(schema.height_key(schema.EPOCH, epoch))
            )
            if stored is None:
                raise CorruptRowError(f"the validator set of epoch {epoch} is missing")
            return EPOCH_STEP.decode(stored)
        except (OperationalError, Refused) as error:
            raise CorruptRowError(str(error)) from None

    def read_outlines(self, height: int) -> Outlines | None:
        """Read a range of local blocks, without their transactions, in the format in which a
        validator would send them. Return None if a block is missing.

        The range runs from `height` to the next block that has its own quorum certificate.
        """
        records: list[BlockRecord] = []
        while len(records) < 2 * bounds.CATCH_UP_BLOCKS_MAX:
            record = next(iter(self.find_records(height + len(records))), None)
            if record is None:
                return None
            records.append(record)
            header, certificate = record.header, record.certificate
            if certificate.height == header.height:
                try:
                    next_members = None
                    if record.result.next_epoch != NO_CHANGE:
                        next_members = self._read_epoch_step(header.epoch + 1).members
                    blocks = tuple(map(build_outline, records))
                except (CorruptRowError, Refused, ValueError):
                    return None
                return Outlines(height, header.height, blocks, certificate, next_members)
        return None


def fill_missing_transactions(
    store: WritableStore, find_records: RecordFinder, progress: Progress = ignore_progress
) -> HeightSet:
    """Fill in the transactions of blocks that were stored without them. Return the heights of the
    blocks that are still incomplete.

    `find_records` supplies candidate copies of each block. The ledger records that it has full
    blocks above the highest incomplete one.
    """
    first_height = first_stored_height(store)
    complete_from = first_complete_height(store)
    incomplete_heights = HeightSet()
    batch: Pairs = {}
    batch_bytes = 0
    for height in reversed(range(first_height, complete_from)):
        record = read_block(store, height)
        filled_record = _complete_block(record, find_records)
        if not has_all_transactions(filled_record):
            incomplete_heights.add(height)
        if filled_record is record:
            continue
        value = msgspec.msgpack.encode(filled_record)
        batch[schema.height_key(schema.BLOCK, height)] = value
        batch_bytes += len(value)
        if batch_bytes >= SEGMENT_BYTES:
            store.write([batch])
            batch, batch_bytes = {}, 0
            progress("whole blocks", complete_from - height, complete_from - first_height)
    if store.get(schema.COMPLETE_FROM) is not None:
        batch[schema.COMPLETE_FROM] = (
            (max(incomplete_heights) + 1).to_bytes(8, "big") if incomplete_heights else None
        )
    if batch:
        store.write([batch])
    return incomplete_heights


def _complete_block(record: BlockRecord, find_records: RecordFinder) -> BlockRecord:
    """Add to a block the transactions, and the payments that it ended, that a source has."""
    if _is_complete(record):
        return record
    for candidate in find_records(record.header.height):
        if not has_all_transactions(record) and _matches_tx_root(candidate.bodies, record):
            record = replace(record, bodies=candidate.bodies)
        ended_payments = get_ended_payments(candidate)
        if (
            ended_payments
            and not get_ended_payments(record)
            and matches_ended_outcomes(ended_payments, record)
        ):
            record = attach_ended_payments(record, ended_payments)
        # Readers verify these findings against their hash-linked log.
        if not get_incoming_findings(record):
            record = attach_incoming_findings(record, get_incoming_findings(candidate))
        if _is_complete(record):
            break
    return record


def _is_complete(record: BlockRecord) -> bool:
    return has_all_transactions(record) and len(record.bodies + get_ended_payments(record)) == len(
        record.outcomes
    )


def _matches_tx_root(bodies: Sequence[bytes], outline: BlockRecord) -> bool:
    """Return whether `bodies` are exactly the transactions of the certified block."""
    if len(bodies) != len(outline.bodies) or not all(bodies):
        return False
    return merkle_root([body_id(raw) for raw in bodies]) == outline.header.tx_root


async def fill_from_validators(
    store: WritableStore,
    sources: SnapshotSources,
    progress: Progress = ignore_progress,
    since_ms: int = 0,
) -> HeightSet:
    """Download the missing transactions of stored blocks from the validators, newest block first.
    Return the heights of the blocks that were completed.

    Stops before block time `since_ms`, or at the first block that no validator has, because
    validators prune their oldest blocks first.
    """
    first_height = first_stored_height(store)
    complete_from = first_complete_height(store)
    completed_heights = HeightSet()
    last_height = complete_from - 1
    step = STEP_BLOCKS
    while last_height >= first_height:
        record = read_block(store, last_height)
        if record.header.time_ms < since_ms:
            break
        if has_all_transactions(record):
            last_height -= 1
            continue
        start_height = max(first_height, last_height - step + 1)
        filled_heights = await _fill_from_any_validator(store, sources, start_height, last_height)
        if not filled_heights:
            if start_height == last_height:
                break
            step = max(1, (last_height - start_height + 1) // 2)
            continue
        completed_heights.update(filled_heights)
        next_height = filled_heights[-1] + 1
        if not await _fill_range(store, sources, next_height, last_height, completed_heights):
            break
        last_height = start_height - 1
        progress("whole blocks", complete_from - last_height, complete_from - first_height)
    # Without a source of records, this only updates the height from which blocks are complete.
    fill_missing_transactions(store, lambda _: ())
    return completed_heights


async def _fill_range(
    store: WritableStore,
    sources: SnapshotSources,
    start_height: int,
    last_height: int,
    completed_heights: HeightSet,
) -> bool:
    """Download the missing transactions for a range of blocks, using as many requests as needed.
    Return False if no validator has the remaining blocks.

    The range is from `start_height` to `last_height`, inclusive.
    """
    while start_height <= last_height:
        filled_heights = await _fill_from_any_validator(store, sources, start_height, last_height)
        if not filled_heights:
            return False
        completed_heights.update(filled_heights)
        start_height = filled_heights[-1] + 1
    return True


async def _fill_from_any_validator(
    store: WritableStore, sources: SnapshotSources, start_height: int, last_height: int
) -> list[int]:
    """Download the missing transactions for consecutive blocks from the first validator that
    supplies them. Return the heights of these blocks, or an empty list if no validator has them.

    The blocks start at `start_height` and end no later than `last_height`.
    """
    validators = await sources.list_validators()
    # Rotate through the validators, because each limits its bytes per second and ignores excess
    # requests.
    rotation = start_height % len(validators) if validators else 0
    rotated_peers = validators[rotation:] + validators[:rotation]
    for peer in rotated_peers * ATTEMPTS_PER_VALIDATOR:
        response = await sources.ask(peer, BlocksRequest(Height(start_height)))
        if not isinstance(response, Blocks):
            continue
        pairs: Pairs = {}
        heights: list[int] = []
        blocks = response.blocks[: last_height - start_height + 1]
        for height, block in enumerate(blocks, start_height):
            outline = read_block(store, height)
            if not has_all_transactions(outline):
                if not _matches_tx_root(block.bodies, outline):
                    break
                record = replace(outline, bodies=block.bodies)
                pairs[schema.height_key(schema.BLOCK, height)] = msgspec.msgpack.encode(record)
            heights.append(height)
        if heights:
            if pairs:
                store.write([pairs])
            return heights
    return []
