"""The blocks as nodes gave them, which the books keep for ever: tables are made anew from them, and receipts of every payment.

Each run stands compressed under the height of its last block, with the certificate that covers all of it; who voted when stands in
`EPOCHS`. So neither asks a node again. Decided here: how runs are kept. Not here: whether they are true (`checking`).
"""

import zlib
from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection, insert, select

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.certified_block import Block, CheckedRun, blocks_of
from tallystick.services.books.tables import EPOCHS, RECORDS

try:
    from isal.isal_zlib import compress  # zlib's format in a sixth of its time
except ImportError:
    from zlib import compress

_LEVEL: Final = 2
"""Signatures and hashes do not shrink: zlib's highest level saves a twentieth more, and takes three times as long."""


def keep_runs(connection: Connection, runs: Sequence[CheckedRun]) -> None:
    """Add runs, in the transaction that writes their blocks' rows."""
    rows = [
        {
            "last": run.blocks[-1].header.height,
            "first": run.blocks[0].header.height,
            "data": compress(run.data, _LEVEL),
        }
        for run in runs
    ]
    connection.execute(insert(RECORDS), rows)
    steps = [run.closes for run in runs if run.closes is not None]
    if steps:
        rows = [{"epoch": step.members.epoch, "step": EPOCH_STEP.encode(step)} for step in steps]
        connection.execute(insert(EPOCHS), rows)


def keep_other_run(connection: Connection, run: BlockRun) -> None:
    """Keep the evidence of another history, which the members have certified as well, out of the way: under the negative of its heights."""
    first, last = run.blocks[0].header.height, run.blocks[-1].header.height
    data = compress(BLOCK_RUN.encode(run), _LEVEL)
    connection.execute(insert(RECORDS).values(last=-last, first=-first, data=data))


def record_run(connection: Connection, height: int) -> BlockRun:
    """The run that holds the block of this height. `Refused(NOT_FOUND)` if the books have none."""
    columns = RECORDS.c
    found = connection.execute(
        select(columns.first, columns.data)
        .where(columns.last >= height)
        .order_by(columns.last)
        .limit(1)
    ).one_or_none()
    if found is None or not 0 < found.first <= height:
        raise Refused(RejectReason.NOT_FOUND, f"The books do not hold block {height}.")
    return BLOCK_RUN.decode_own(zlib.decompress(found.data))


def blocks_from(connection: Connection, height: int) -> tuple[Block, ...]:
    """The blocks from this height on that were kept together with it; none beyond the last one."""
    try:
        run = record_run(connection, height)
    except Refused:
        return ()
    return blocks_of(run)[height - run.blocks[0].header.height :]


def steps_to(connection: Connection, epoch: int) -> tuple[EpochStep, ...]:
    """The changes of members from genesis to this epoch."""
    found = connection.execute(
        select(EPOCHS.c.step).where(EPOCHS.c.epoch <= epoch).order_by(EPOCHS.c.epoch)
    )
    return tuple(EPOCH_STEP.decode_own(step) for (step,) in found)
