"""Saves old blocks during a repair. Intact blocks of the damaged ledger that are older than the
rebuilt ledger's first block are copied to the archive.

This happens when no node has the blocks between these and the validators' oldest blocks: either the
node was offline too long, or a block is damaged here and pruned everywhere else. An archive file
starts with the pruning boundary below its first block, so the first block after a gap cannot be
archived. `pruner` archives blocks of intact ledgers.
"""

from collections.abc import Iterator

import msgspec

from tallystick.network.wire.errors import InvariantError
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.pruning_boundary import HORIZON, Horizon, moved
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.block_outlines import is_whole
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES, Row
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.verify.checked_reads import Damaged, read, read_block, read_horizon

_encode = msgspec.msgpack.Encoder().encode


def archive_rest(source: Store, archive: Archive, heights: range) -> set[int]:
    """Copy the intact blocks in a height range from a damaged ledger to the archive, and return the
    heights that were archived.

    `heights` must start at the ledger's first block. Blocks stored without their transactions are
    skipped.
    """
    kept: set[int] = set()
    try:
        for first, last, rows in _files(source, heights):
            archive.keep(first, last, rows)
            kept.update(range(first, last + 1))
    except (Damaged, InvariantError):
        return kept  # the remaining blocks cannot be chained without their hashes
    return kept


def _files(source: Store, heights: range) -> Iterator[tuple[int, int, list[Row]]]:
    below = read_horizon(source)
    links = [_link(source, 0)] if below is None else []
    """The block hashes above the pruning boundary `below`."""
    rows: list[Row] = _head(below)
    begin, size = heights.start, 0
    last: BlockRecord | None = None
    """The last block added to the current file, or None if it is empty."""
    stands = True
    for height in heights:
        record = _whole(source, height)
        if last is not None and (record is None or size >= SEGMENT_BYTES):
            yield begin, height - 1, rows
            below, links = moved(below, last.header, last.result, links), []
            rows, begin, size, last = _head(below), height, 0, None
        links.append(_link(source, height))
        if record is None:
            stands = False
        elif not stands:
            below, links, stands = moved(below, record.header, record.result, links), [], True
            rows, begin = _head(below), height + 1
        else:
            row = _encode(record)
            rows.append((schema.at_height(schema.BLOCK, height), row))
            size, last = size + len(row), record
    if last is not None:
        yield begin, heights.stop - 1, rows


def _head(below: Horizon | None) -> list[Row]:
    return [] if below is None else [(schema.HORIZON, HORIZON.encode(below))]


def _link(source: Store, height: int) -> bytes:
    found = read(source, schema.at_height(schema.LINK, height))
    if found is None:
        raise Damaged(f"the block hash for height {height} is missing")
    return found


def _whole(source: Store, height: int) -> BlockRecord | None:
    try:
        record = read_block(source, height)
    except Damaged:
        return None
    return record if is_whole(record) else None
