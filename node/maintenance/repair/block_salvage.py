"""Saves old blocks during a repair. Intact blocks of the damaged ledger that are older than the
rebuilt ledger's first block are copied to the archive.

This happens when no node has the blocks between these and the validators' oldest blocks: either the
node was offline too long, or a block is damaged here and pruned everywhere else. An archive file
starts with the pruning boundary below its first block, so the first block after a gap cannot be
archived. `pruner` archives blocks of intact ledgers.
"""

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from tallystick.common.errors import InvariantError
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.pruning_boundary import HORIZON, PruningBoundary, advance_boundary
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import has_all_transactions
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES, Row
from tallystick.node.maintenance.height_set import HeightSet
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    read,
    read_block,
    read_boundary,
)


def archive_intact_blocks(source: Store, archive: Archive, heights: range) -> HeightSet:
    """Copy the intact blocks in a height range from a damaged ledger to the archive, and return the
    heights that were archived.

    `heights` must start at the ledger's first block. Blocks stored without their transactions are
    skipped.
    """
    archived_heights = HeightSet()
    # Later blocks cannot be chained without their hashes.
    with suppress(CorruptRowError, InvariantError):
        for first_height, last_height, rows in _iter_segments(source, heights):
            archive.write_segment(first_height, last_height, rows)
            archived_heights.update(range(first_height, last_height + 1))
    return archived_heights


def _iter_segments(source: Store, heights: range) -> Iterator[tuple[int, int, list[Row]]]:
    """Yield (first height, last height, rows) for each archive file of intact blocks."""
    boundary = read_boundary(source)
    block_hashes = [_require_block_hash(source, 0)] if boundary is None else []  # above `boundary`
    rows: list[Row] = _build_boundary_rows(boundary)
    first_height = heights.start
    size = 0
    last_record: BlockRecord | None = None  # None while the current file is empty
    is_contiguous = True
    for height in heights:
        record = read_full_block(source, height)
        if last_record is not None and (record is None or size >= SEGMENT_BYTES):
            yield first_height, height - 1, rows
            boundary = advance_boundary(
                boundary, last_record.header, last_record.result, block_hashes
            )
            block_hashes = []
            rows = _build_boundary_rows(boundary)
            first_height = height
            size = 0
            last_record = None
        block_hashes.append(_require_block_hash(source, height))
        if record is None:
            is_contiguous = False
        elif not is_contiguous:
            # The first intact block after a gap only serves as the next file's boundary.
            boundary = advance_boundary(boundary, record.header, record.result, block_hashes)
            block_hashes = []
            is_contiguous = True
            rows = _build_boundary_rows(boundary)
            first_height = height + 1
        else:
            row = msgspec.msgpack.encode(record)
            rows.append((schema.height_key(schema.BLOCK, height), row))
            size += len(row)
            last_record = record
    if last_record is not None:
        yield first_height, heights.stop - 1, rows


def _build_boundary_rows(boundary: PruningBoundary | None) -> list[Row]:
    return [] if boundary is None else [(schema.HORIZON, HORIZON.encode(boundary))]


def _require_block_hash(source: Store, height: int) -> bytes:
    link = read(source, schema.height_key(schema.LINK, height))
    if link is None:
        raise CorruptRowError(f"the block hash for height {height} is missing")
    return link


def read_full_block(source: Store, height: int) -> BlockRecord | None:
    """Return a block, or None if it is damaged or lacks its transactions."""
    try:
        record = read_block(source, height)
    except CorruptRowError:
        return None
    return record if has_all_transactions(record) else None
