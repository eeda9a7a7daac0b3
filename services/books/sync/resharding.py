"""Rebuilds a books database for a different set of banks.

The new generation gets its own copy of the block store, which replaces the old one in the same
transaction as the tables. If the new banks are a subset of the old ones, the blocks come from the
old store, and otherwise from the nodes. An interrupted run resumes, and user data is not touched.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import replace
from typing import NamedTuple

from sqlalchemy import Connection, MetaData, Table, delete, insert, select

from tallystick.common.errors import OperationalError, require_present
from tallystick.network.proofs.block_range import BLOCK_RUN
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.index import rebuild
from tallystick.services.books.index.base_store import read_last_base_height
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.database.blocks.block_ranges import (
    load_stored_range,
    load_validator_set_changes,
)
from tallystick.services.database.blocks.stored_range import (
    StoredRange,
    encode_full_range,
    encode_pruned_range,
)
from tallystick.services.database.generations.table_generations import (
    GenerationState,
    read_generation_state,
)
from tallystick.services.database.shard import Shard, covers_shard, load_shard
from tallystick.services.database.tables.permanent import EPOCHS, MERGE_PROGRESS, RECORDS
from tallystick.services.sql.connections import Database

HistoryFactory = Callable[[], AbstractAsyncContextManager[NodeHistory]]


class _FetchedRange(NamedTuple):
    stored: StoredRange
    closes: EpochStep | None = None


async def rebuild_for_shard(
    database: Database,
    genesis: Genesis,
    shard: Shard,
    open_nodes: HistoryFactory,
    progress: rebuild.Progress,
    grace_s: float = rebuild.READER_GRACE_S,
) -> None:
    """Rebuild the tables to hold `shard`. `open_nodes` is opened only if banks are added."""
    current_shard = await database.write_durably(rebuild.read_current_shard, genesis)
    if current_shard == shard:
        await rebuild.rebuild_tables(database, genesis, progress, grace_s)
        return
    generation = await database.write_durably(_begin_generation, genesis, shard)
    async with AsyncExitStack() as stack:
        if covers_shard(current_shard, shard):
            source = _iter_stored_ranges(database, generation.height)
        else:
            epoch_steps = await database.write_durably(load_validator_set_changes)
            node_history = await stack.enter_async_context(open_nodes())
            source = _iter_node_ranges(node_history, generation, epoch_steps)
        writer = BlockWriter(generation.number)
        height = generation.height
        batch: list[_FetchedRange] = []
        while True:
            target_height = await database.write_durably(
                _write_batch, writer, generation.number, batch
            )
            if target_height is None:
                break
            progress(height, target_height)
            await asyncio.sleep(rebuild.PAUSE_S)
            batch = await _read_next_batch(source, target_height)
            height = batch[-1].stored.run.blocks[-1].header.height
    progress(height, height)
    await rebuild.drop_replaced_generations(database, grace_s)


def _begin_generation(connection: Connection, genesis: Genesis, shard: Shard) -> GenerationState:
    number = rebuild.begin_generation(connection, genesis, shard)
    if read_last_base_height(connection):
        raise OperationalError(
            "books with a gap cannot change their banks. Restore the setting `banks`, and fill the "
            "gap first or configure a new, empty database"
        )
    _define_staging_table(number).create(connection, checkfirst=True)
    return require_present(
        read_generation_state(connection, number), "the new generation is missing"
    )


def _define_staging_table(generation: int) -> Table:
    """Define a generation's copy of the block store. Its name ties it to the generation."""
    return RECORDS.to_metadata(MetaData(), name=f"{RECORDS.name}_{generation}")


async def _iter_stored_ranges(database: Database, height: int) -> AsyncIterator[_FetchedRange]:
    while True:
        stored = await database.write_durably(load_stored_range, height + 1)  # a replica may lag
        height = stored.run.blocks[-1].header.height
        yield _FetchedRange(stored)


async def _iter_node_ranges(
    history: NodeHistory, generation: GenerationState, steps: Sequence[EpochStep]
) -> AsyncIterator[_FetchedRange]:
    earlier_steps = [step for step in steps if step.header.height <= generation.height]
    async for block_range in history.iter_ranges(generation.height, generation.link, earlier_steps):
        yield _FetchedRange(
            StoredRange(BLOCK_RUN.decode_trusted(block_range.data)), block_range.epoch_step
        )


async def _read_next_batch(
    source: AsyncIterator[_FetchedRange], target: int
) -> list[_FetchedRange]:
    """Return the ranges for one transaction. The last one may extend beyond block `target`."""
    batch: list[_FetchedRange] = []
    payment_count = 0
    block_count = 0
    height = 0
    while (
        height < target
        and payment_count < rebuild.PAYMENTS_PER_BATCH
        and block_count < rebuild.BLOCKS_PER_BATCH
    ):
        next_range = await anext(source)
        batch.append(next_range)
        new_blocks = next_range.stored.run.blocks
        payment_count += sum(len(block.bodies) for block in new_blocks)
        block_count += len(new_blocks)
        height = new_blocks[-1].header.height
    return batch


def _write_batch(
    connection: Connection, writer: BlockWriter, generation: int, batch: Sequence[_FetchedRange]
) -> int | None:
    """Index and stage some ranges. Return the height still to reach, or None after the switch."""
    current_state = read_generation_state(connection)
    staging_table = _define_staging_table(generation)
    if current_state is None or current_state.number == generation:
        raise OperationalError("another rebuild of this database ran at the same time")
    holds_all_banks = load_shard(connection, generation) is None
    for stored_range, _ in batch:
        # The ranges that filled a gap may overlap. A lookup by height finds the earlier one.
        state = require_present(read_generation_state(connection, generation), "no generation")
        all_blocks, overlap = stored_range.blocks(), state.height + 1 - stored_range.first
        blocks = [replace(block, kept_indexes=()) for block in all_blocks[:overlap]]
        blocks += writer.write(connection, all_blocks[overlap:])
        if holds_all_banks:
            data = encode_full_range(BLOCK_RUN.encode(stored_range.run))
        else:
            data = encode_pruned_range(stored_range, blocks)
        row = {"last": blocks[-1].header.height, "first": stored_range.first, "data": data}
        connection.execute(insert(staging_table), row)
    new_state = require_present(
        read_generation_state(connection, generation), "the new generation is missing"
    )
    if new_state.height < current_state.height:
        return current_state.height

    # The new generation has caught up, so replace the block store and switch to it.
    for _, step in batch:
        if step is not None and step.header.height > current_state.height:
            row = {"epoch": step.members.epoch, "step": EPOCH_STEP.encode(step)}
            connection.execute(insert(EPOCHS), row)
    connection.execute(delete(RECORDS).where(RECORDS.c.last > 0))
    connection.execute(
        insert(RECORDS).from_select(list(staging_table.c.keys()), select(staging_table))
    )
    staging_table.drop(connection)
    MERGE_PROGRESS.create(connection, checkfirst=True)  # an earlier release's database lacks it
    connection.execute(delete(MERGE_PROGRESS))  # the copy may predate some merges
    rebuild.activate_generation(connection, current_state.number, generation)
    return None
