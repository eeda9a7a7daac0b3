"""Merges consecutive stored ranges of empty blocks, which an idle network adds every second.

A merged range keeps every header but only the last quorum certificate, like a range that a node
serves during catch-up. The earlier blocks are proven through the history tree, so the merger
follows that tree's peaks from block to block. Feed pages and epoch ends stay as they are, because
their signatures cover exactly those blocks.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog
from sqlalchemy import Connection, delete, func, insert, select
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange
from tallystick.network.proofs.merkle import Peaks, leaf_hash
from tallystick.network.wire.blocks import compute_link
from tallystick.services.database.blocks.stored_range import (
    StoredRange,
    decode_range,
    encode_full_range,
    encode_pruned_range,
)
from tallystick.services.database.generations.table_generations import read_generation_state
from tallystick.services.database.tables.permanent import MERGE_PROGRESS, RECORDS
from tallystick.services.sql.connections import Database

MERGED_BLOCKS_MAX: Final = 64
"""The most blocks in a merged range. Reading one block decodes them all."""
RECENT_BLOCKS: Final = 1_024
"""The newest blocks keep their certificates, which show each validator's latest vote."""
BATCH_RANGES_MAX: Final = 256
BATCH_BYTES_MAX: Final = 256 * 1024
"""Stored bytes after which a transaction ends, because the follower waits for it."""
PAUSE_S: Final = 0.1
"""Pause between transactions."""
INTERVAL_S: Final = 600.0
"""Pause before each round."""

log = structlog.get_logger("tallystick.books")


@dataclass(slots=True)
class _Group:
    """Consecutive empty ranges in one encoding, and the history tree's peaks before the first."""

    peaks: bytes
    ranges: list[StoredRange] = field(default_factory=list)

    def can_append(self, stored: StoredRange) -> bool:
        previous = self.ranges[-1]
        return (
            stored.first == previous.last + 1
            and stored.last - self.ranges[0].first < MERGED_BLOCKS_MAX
            and (stored.gaps is None) == (previous.gaps is None)
        )


async def run_range_merger(database: Database) -> None:
    """Merge ranges until cancelled, starting with any that an earlier release stored."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            while await database.write(merge_next_ranges):  # noqa: ASYNC110  # paces the work
                await asyncio.sleep(PAUSE_S)
        except (OperationalError, SQLAlchemyError, OSError) as error:
            log.warning("merging empty blocks failed and will be retried", why=str(error))


def merge_next_ranges(connection: Connection) -> bool:
    """Merge what is possible in the next batch of ranges. Return False if no range was due."""
    generation = read_generation_state(connection)  # locks out the block store's other writers
    if generation is None:
        return False
    height, peaks = connection.execute(select(MERGE_PROGRESS)).first() or (0, None)
    ranges = _load_batch(connection, height + 1, generation.height - RECENT_BLOCKS)
    if not ranges:
        return False
    groups, history = _group_ranges(ranges, Peaks(height + 1, peaks) if peaks else None)
    for group in groups:
        if len(group.ranges) > 1:
            _store_merged_range(connection, group)
    peaks = None if history is None else history.to_bytes()
    connection.execute(delete(MERGE_PROGRESS))
    connection.execute(insert(MERGE_PROGRESS).values(height=ranges[-1].last, peaks=peaks))
    return True


def _load_batch(connection: Connection, first: int, last: int) -> list[StoredRange]:
    """Return the oldest ranges that end between two heights."""
    columns = RECORDS.c
    sizes = select(columns.last, func.length(columns.data)).where(columns.last.between(first, last))
    batch_end, batch_bytes = 0, 0
    for end, size in connection.execute(sizes.order_by(columns.last).limit(BATCH_RANGES_MAX)).all():
        batch_end = end
        batch_bytes += size
        if batch_bytes >= BATCH_BYTES_MAX:
            break
    batch = select(columns.data).where(columns.last.between(first, batch_end))
    return [decode_range(data) for data in connection.scalars(batch.order_by(columns.last))]


def _group_ranges(
    ranges: Sequence[StoredRange], history: Peaks | None
) -> tuple[list[_Group], Peaks | None]:
    """Return the groups to merge, and the history tree after the last range."""
    groups: list[_Group] = []
    for stored in ranges:
        history = _find_history_before(stored.run, history)
        if history is None:
            continue
        if _is_mergeable(stored):
            if not groups or not groups[-1].can_append(stored):
                groups.append(_Group(history.to_bytes()))
            groups[-1].ranges.append(stored)
        links = [compute_link(block.header, block.result) for block in stored.run.blocks]
        history.extend([leaf_hash(link) for link in links])
    return groups, history


def _find_history_before(block_range: BlockRange, history: Peaks | None) -> Peaks | None:
    """Return the tree that the range's first header commits to, given the previous range's tree.

    After a gap, the result is None until a range brings its own peaks.
    """
    header = block_range.blocks[0].header
    if block_range.peaks:
        history = Peaks(header.height, block_range.peaks)
    elif header.height == 1:
        history = Peaks(1, leaf_hash(header.parent_link))
    if history is None or (history.size, history.root()) != (header.height, header.history_root):
        return None
    return history


def _is_mergeable(stored: StoredRange) -> bool:
    is_empty = not any(block.outcomes for block in stored.run.blocks)
    return is_empty and stored.page is None and stored.run.opens is None


def _store_merged_range(connection: Connection, group: _Group) -> None:
    newest = group.ranges[-1]
    blocks = tuple(block for stored in group.ranges for block in stored.run.blocks)
    merged = StoredRange(BlockRange(1, blocks, newest.run.certificate, group.peaks, None))
    if newest.gaps is None:
        data = encode_full_range(BLOCK_RUN.encode(merged.run))
    else:
        data = encode_pruned_range(merged, merged.blocks())
    is_replaced = RECORDS.c.last.in_([stored.last for stored in group.ranges])
    connection.execute(delete(RECORDS).where(is_replaced))
    connection.execute(insert(RECORDS).values(last=merged.last, first=merged.first, data=data))
