"""Rebuilds a books database for a different set of banks.

The new generation gets its own copy of the block store, which replaces the old one in the same
transaction as the tables. If the new banks are a subset of the old ones, the blocks come from the
old store, and otherwise from the nodes. An interrupted run resumes, and user data is not touched.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Final, NamedTuple

from sqlalchemy import Connection, MetaData, Table, delete, insert, select

from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import OperationalError, present
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books import rebuild
from tallystick.services.books.block_store.block_ranges import epoch_steps_to, load_stored
from tallystick.services.books.block_store.stored_range import (
    StoredRange,
    encode_pruned,
    encode_whole,
)
from tallystick.services.books.database import Database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import GenerationState, generation_state
from tallystick.services.books.shard import Shard, covers, shard_of
from tallystick.services.books.sharding.node_history import NodeHistory
from tallystick.services.books.tables import EPOCHS, RECORDS

BLOCKS_MAX: Final = 5_000
"""Blocks after which a transaction is committed, if they are nearly empty."""

OpenHistory = Callable[[], AbstractAsyncContextManager[NodeHistory]]


class _Fetched(NamedTuple):
    stored: StoredRange
    closes: EpochStep | None = None


async def rebuild_as(
    database: Database,
    genesis: Genesis,
    shard: Shard,
    nodes: OpenHistory,
    progress: rebuild.Progress,
    left_s: float = rebuild.READER_GRACE_S,
) -> None:
    """Rebuild the tables so that they hold `shard`. `nodes` is opened only if banks are added."""
    recorded = await database.keep(rebuild.current_shard, genesis)
    if recorded == shard:
        await rebuild.rebuild(database, genesis, progress, left_s)
        return
    filled = await database.keep(_begin, genesis, shard)
    async with AsyncExitStack() as stack:
        if covers(recorded, shard):
            source = _from_store(database, filled.height)
        else:
            steps = await database.keep(epoch_steps_to, bounds.EPOCHS_PROVEN_MAX)
            source = _from_nodes(await stack.enter_async_context(nodes()), filled, steps)
        writer, height, batch = BlockWriter(filled.number), filled.height, list[_Fetched]()
        while (target := await database.keep(_add, writer, filled.number, batch)) is not None:
            progress(height, target)
            await asyncio.sleep(rebuild.PAUSE_S)
            batch = await _next_batch(source, target)
            height = batch[-1].stored.run.blocks[-1].header.height
    progress(height, height)
    await rebuild.drop_replaced(database, left_s)


def _begin(connection: Connection, genesis: Genesis, shard: Shard) -> GenerationState:
    number = rebuild.begin_generation(connection, genesis, shard)
    _staged(number).create(connection, checkfirst=True)
    return present(generation_state(connection, number), "the new generation is missing")


def _staged(generation: int) -> Table:
    """Define a generation's copy of the block store. Its name ties it to the generation."""
    return RECORDS.to_metadata(MetaData(), name=f"{RECORDS.name}_{generation}")


async def _from_store(database: Database, height: int) -> AsyncIterator[_Fetched]:
    while True:
        stored = await database.keep(load_stored, height + 1)  # a replica may lag
        height = stored.run.blocks[-1].header.height
        yield _Fetched(stored)


async def _from_nodes(
    history: NodeHistory, after: GenerationState, steps: Sequence[EpochStep]
) -> AsyncIterator[_Fetched]:
    earlier = [each for each in steps if each.header.height <= after.height]
    async for found in history.ranges(after.height, after.link, earlier):
        yield _Fetched(StoredRange(BLOCK_RUN.decode_own(found.data)), found.closes)


async def _next_batch(source: AsyncIterator[_Fetched], target: int) -> list[_Fetched]:
    """Return the ranges for one transaction. The last one may extend beyond block `target`."""
    batch, payments, blocks, height = list[_Fetched](), 0, 0, 0
    while height < target and payments < rebuild.PAYMENTS and blocks < BLOCKS_MAX:
        batch.append(await anext(source))
        added = batch[-1].stored.run.blocks
        payments += sum(len(each.bodies) for each in added)
        blocks, height = blocks + len(added), added[-1].header.height
    return batch


def _add(
    connection: Connection, writer: BlockWriter, number: int, batch: Sequence[_Fetched]
) -> int | None:
    """Index and stage some ranges. Return the height still to reach, or None after the switch."""
    current, staged = generation_state(connection), _staged(number)
    if current is None or current.number == number:
        raise OperationalError("another rebuild of this database ran at the same time")
    written = iter(writer.write(connection, [b for each in batch for b in each.stored.blocks()]))
    is_full = shard_of(connection, number) is None
    for stored, _ in batch:
        blocks = [next(written) for _ in stored.run.blocks]
        data = (
            encode_whole(BLOCK_RUN.encode(stored.run)) if is_full else encode_pruned(stored, blocks)
        )
        row = {"last": blocks[-1].header.height, "first": stored.first, "data": data}
        connection.execute(insert(staged), row)
    filled = present(generation_state(connection, number), "the new generation is missing")
    if filled.height < current.height:
        return current.height
    for step in (each.closes for each in batch if each.closes is not None):
        if step.header.height > current.height:
            row = {"epoch": step.members.epoch, "step": EPOCH_STEP.encode(step)}
            connection.execute(insert(EPOCHS), row)
    connection.execute(delete(RECORDS).where(RECORDS.c.last > 0))
    connection.execute(insert(RECORDS).from_select(list(staged.c.keys()), select(staged)))
    staged.drop(connection)
    rebuild.make_current(connection, current.number, number)
    return None
