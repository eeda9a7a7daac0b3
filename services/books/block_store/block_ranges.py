"""Permanent storage for the block ranges received from nodes, used to rebuild tables and build
receipts.

Each range is stored compressed under the height of its last block, with the quorum certificate that
covers it. `EPOCHS` stores the validator sets, so neither use needs a node. The caller must verify
blocks before storing them.
"""

from collections.abc import Mapping, Sequence

from sqlalchemy import Connection, insert, select

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.block_store.stored_range import (
    StoredRange,
    decode_range,
    encode_pruned,
    encode_whole,
)
from tallystick.services.books.certified_block import Block, VerifiedRange
from tallystick.services.books.tables import EPOCHS, RECORDS

NOT_WHOLE = "this database is a shard and has no whole blocks; use full books or a node's ledger"


def store_ranges(
    connection: Connection, runs: Sequence[VerifiedRange], written: Sequence[Block] = ()
) -> None:
    """Store verified block ranges. Call this in the same database transaction that indexes their
    payments.

    `written` is what `BlockWriter.write` returned for them. A shard stores only what that kept.
    """
    pruned = {block.header.height: block for block in written if block.kept is not None}
    rows = [
        {
            "last": run.blocks[-1].header.height,
            "first": run.blocks[0].header.height,
            "data": _pruned(run, pruned) if pruned else encode_whole(run.data),
        }
        for run in runs
    ]
    connection.execute(insert(RECORDS), rows)
    steps = [run.closes for run in runs if run.closes is not None]
    if steps:
        rows = [{"epoch": step.members.epoch, "step": EPOCH_STEP.encode(step)} for step in steps]
        connection.execute(insert(EPOCHS), rows)


def _pruned(run: VerifiedRange, written: Mapping[int, Block]) -> bytes:
    blocks = [written[block.header.height] for block in run.blocks]
    return encode_pruned(StoredRange(BLOCK_RUN.decode_own(run.data)), blocks)


def store_conflicting_range(connection: Connection, run: BlockRun) -> None:
    """Store certified blocks that conflict with the indexed chain, as evidence of a fork.

    They are stored under negated heights, which keeps them apart from the chain's own blocks.
    """
    first, last = run.blocks[0].header.height, run.blocks[-1].header.height
    data = encode_whole(BLOCK_RUN.encode(run))
    connection.execute(insert(RECORDS).values(last=-last, first=-first, data=data))


def load_range(connection: Connection, height: int) -> BlockRun:
    """Like `load_stored`, but with whole blocks. Raises `OperationalError` in a shard."""
    stored = load_stored(connection, height)
    if stored.gaps is not None:
        raise OperationalError(NOT_WHOLE)
    return stored.run


def load_stored(connection: Connection, height: int) -> StoredRange:
    """Return the stored range that contains block `height`. Raises `Refused(NOT_FOUND)` if there is
    none.
    """
    columns = RECORDS.c
    found = connection.execute(
        select(columns.first, columns.data)
        .where(columns.last >= height)
        .order_by(columns.last)
        .limit(1)
    ).one_or_none()
    if found is None or not 0 < found.first <= height:
        raise Refused(RejectReason.NOT_FOUND, f"The books service does not have block {height}.")
    return decode_range(found.data)


def blocks_from(connection: Connection, height: int) -> tuple[Block, ...]:
    """Return the block at `height` and the later blocks that were stored in the same batch. The
    result is empty if that block is not stored.
    """
    try:
        stored = load_stored(connection, height)
    except Refused:
        return ()
    return stored.blocks()[height - stored.first :]


def epoch_steps_to(connection: Connection, epoch: int) -> tuple[EpochStep, ...]:
    """Return the validator set changes from genesis up to this epoch."""
    found = connection.execute(
        select(EPOCHS.c.step).where(EPOCHS.c.epoch <= epoch).order_by(EPOCHS.c.epoch)
    )
    return tuple(EPOCH_STEP.decode_own(step) for (step,) in found)
