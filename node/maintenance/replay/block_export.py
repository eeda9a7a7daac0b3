"""Writes blocks from ledgers, backups and archives to one file that needs no storage key.

A books service fills a gap from it, and verifies it as it would a node's response.
"""

import zlib
from collections.abc import Iterator
from typing import BinaryIO

from tallystick.network.proofs.block_range import BLOCK_RUN, EXPORT_HEADER, BlockRange, RangeBlock
from tallystick.network.proofs.merkle import Peaks, leaf_hash
from tallystick.network.wire.blocks import NO_CHANGE, compute_link
from tallystick.node.core.sync.block_ranges import RANGE_BLOCKS_MAX, RANGE_BYTES_MAX
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.verify.findings import Progress, ignore_progress


def export_blocks(
    history: History, first: int, last: int, file: BinaryIO, progress: Progress = ignore_progress
) -> int:
    """Write blocks `first` to `last`, and on to the next with its own certificate. Return the
    height of that block. Raises `ReplayError` if a block is missing.
    """
    height = 0
    for block_range in _iter_ranges(history, first, last):
        data = zlib.compress(BLOCK_RUN.encode(block_range))
        height = block_range.blocks[-1].header.height
        file.write(
            EXPORT_HEADER.pack(block_range.blocks[0].header.height, height, len(data)) + data
        )
        progress("blocks", height - first + 1, last - first + 1)
    return height


def _iter_ranges(history: History, first: int, last: int) -> Iterator[BlockRange]:
    """Yield the ranges without `opens`, because archives have no validator sets."""
    boundary = history.find_boundary_before(first)
    peaks = Peaks() if boundary is None else Peaks(boundary.first, boundary.peaks)
    blocks: list[RangeBlock] = []
    first_peaks, size = b"", 0
    for _, row, record in history.blocks(max(1, peaks.size)):
        header, result = record.header, record.result
        if not peaks.size:
            peaks.extend([leaf_hash(header.parent_link)])
        if not blocks:
            first_peaks, size = peaks.to_bytes(), 0
        peaks.extend([leaf_hash(compute_link(header, result))])
        if header.height < first:
            continue
        findings = getattr(record, "findings", ())
        blocks.append(RangeBlock(header, result, record.bodies, record.outcomes, findings))
        size += len(row)
        is_full = size >= RANGE_BYTES_MAX or len(blocks) >= RANGE_BLOCKS_MAX
        should_end = is_full or header.height >= last or result.next_epoch != NO_CHANGE
        if should_end and record.certificate.height == header.height:
            range_peaks = first_peaks if len(blocks) > 1 else b""
            yield BlockRange(1, tuple(blocks), record.certificate, range_peaks, None)
            if header.height >= last:
                return
            blocks = []
