"""Permanent storage for the block ranges received from nodes, used to rebuild tables and build
receipts.

Each range is stored compressed under the height of its last block, with the quorum certificate that
covers it. `EPOCHS` stores the validator sets, so neither use needs a node. The caller must verify
blocks before storing them.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from sqlalchemy import Connection, bindparam, func, insert, select

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.blocks.certified_block import Block, VerifiedRange
from tallystick.services.database.blocks.stored_range import (
    StoredRange,
    decode_range,
    encode_feed_page,
    encode_full_range,
    encode_pruned_range,
    is_feed_page,
)
from tallystick.services.database.tables.permanent import EPOCHS, RECORDS

NO_FULL_BLOCKS_MESSAGE = (
    "this database is a shard and has no whole blocks; use full books or a node's ledger"
)
_RANGE_AT: Final = (
    select(RECORDS.c.first, RECORDS.c.data)
    .where(RECORDS.c.last >= bindparam("height"))
    .order_by(RECORDS.c.last)
    .limit(1)
)
_EPOCH_STEPS: Final = (
    select(EPOCHS.c.step).where(EPOCHS.c.epoch >= bindparam("first")).order_by(EPOCHS.c.epoch)
)
_EPOCH_STEPS_UNTIL: Final = _EPOCH_STEPS.where(EPOCHS.c.epoch <= bindparam("last"))


def store_ranges(
    connection: Connection, ranges: Sequence[VerifiedRange], indexed_blocks: Sequence[Block] = ()
) -> None:
    """Store verified block ranges. Call this in the same database transaction that indexes their
    payments.

    `indexed_blocks` is what `BlockWriter.write` returned for them. A shard stores only what that
    kept.
    """
    pruned_blocks = {
        block.header.height: block for block in indexed_blocks if block.kept_indexes is not None
    }
    rows = [
        {
            "last": block_range.blocks[-1].header.height,
            "first": block_range.blocks[0].header.height,
            "data": _encode_range(block_range, pruned_blocks),
        }
        for block_range in ranges
    ]
    connection.execute(insert(RECORDS), rows)
    epoch_steps = [
        block_range.epoch_step for block_range in ranges if block_range.epoch_step is not None
    ]
    if epoch_steps:
        rows = [
            {"epoch": step.members.epoch, "step": EPOCH_STEP.encode(step)} for step in epoch_steps
        ]
        connection.execute(insert(EPOCHS), rows)


def _encode_range(block_range: VerifiedRange, pruned_blocks: Mapping[int, Block]) -> bytes:
    if block_range.blocks[0].feed is not None:
        return encode_feed_page(block_range.data)
    if not pruned_blocks:
        return encode_full_range(block_range.data)
    blocks = [pruned_blocks[block.header.height] for block in block_range.blocks]
    return encode_pruned_range(StoredRange(BLOCK_RUN.decode_trusted(block_range.data)), blocks)


def store_conflicting_range(connection: Connection, block_range: BlockRange) -> None:
    """Store certified blocks that conflict with the indexed chain, as evidence of a fork.

    They are stored under negated heights, which keeps them apart from the chain's own blocks.
    """
    first_height = block_range.blocks[0].header.height
    last_height = block_range.blocks[-1].header.height
    data = encode_full_range(BLOCK_RUN.encode(block_range))
    connection.execute(insert(RECORDS).values(last=-last_height, first=-first_height, data=data))


def is_following_feed(connection: Connection) -> bool:
    """Return whether the newest stored blocks came from a bank's feed."""
    newest = select(func.max(RECORDS.c.last)).correlate(None).scalar_subquery()
    data = connection.scalar(select(RECORDS.c.data).where(RECORDS.c.last == newest))
    return data is not None and is_feed_page(data)


def load_full_range(connection: Connection, height: int) -> BlockRange:
    """Like `load_stored_range`, but with whole blocks. Raises `OperationalError` in a shard."""
    stored = load_stored_range(connection, height)
    if stored.gaps is not None:
        raise OperationalError(NO_FULL_BLOCKS_MESSAGE)
    return stored.run


def load_stored_range(connection: Connection, height: int) -> StoredRange:
    """Return the stored range that contains block `height`. Raises `Refused(NOT_FOUND)` if there is
    none.
    """
    return decode_range(read_encoded_range(connection, height))


def read_encoded_range(connection: Connection, height: int) -> bytes:
    """Like `load_stored_range`, but return the range as it is stored."""
    row = connection.execute(_RANGE_AT, {"height": height}).one_or_none()
    if row is None or not 0 < row.first <= height:
        raise Refused(RejectReason.NOT_FOUND, f"The books service does not have block {height}.")
    return bytes(row.data)


def load_blocks_from(connection: Connection, height: int) -> tuple[Block, ...]:
    """Return the block at `height` and the later blocks that were stored in the same batch. The
    result is empty if that block is not stored.
    """
    try:
        stored = load_stored_range(connection, height)
    except Refused:
        return ()
    return stored.blocks()[height - stored.first :]


def load_validator_set_changes(
    connection: Connection, last: int | None = None, first: int = 1
) -> tuple[EpochStep, ...]:
    """Return the validator set changes that opened the epochs `first` to `last`, by default all."""
    query = _EPOCH_STEPS if last is None else _EPOCH_STEPS_UNTIL
    steps = connection.scalars(query, {"first": first, "last": last})
    return tuple(EPOCH_STEP.decode_trusted(step) for step in steps)
