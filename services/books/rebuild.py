"""Rebuilds all ledger-derived tables from the stored blocks, without contacting a node.

A new table generation is filled while the current one stays in use, and replaces it in one
transaction. An interrupted rebuild resumes on the next call. User data in the store is not touched.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from sqlalchemy import Connection, MetaData, Table, delete, func, inspect, select, update
from sqlalchemy.schema import DropTable

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.block_store.block_ranges import blocks_from
from tallystick.services.books.certified_block import Block
from tallystick.services.books.database import Database
from tallystick.services.books.network_check import check_network
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import (
    create_generation,
    generation_state,
)
from tallystick.services.books.shard import SHARD_BANKS, Shard, record_shard, shard_of
from tallystick.services.books.sql_views import make_views
from tallystick.services.books.tables import FORMAT, GENERATIONS, tables_of

PAYMENTS: Final = 20_000
"""Approximate number of payments per transaction. Each blocks the follower for about half a
second.
"""
PAUSE_S: Final = 0.1
"""Pause between transactions, which lets the follower write while the next blocks are read."""
READER_GRACE_S: Final = 10.0
"""Time that readers of the old tables get to finish after the switch."""

Progress = Callable[[int, int], None]
"""Callback invoked with (height reached, target height) after each transaction."""


async def rebuild_if_outdated(
    database: Database, genesis: Genesis, progress: Progress, left_s: float = READER_GRACE_S
) -> None:
    """Rebuild the tables if they are in an older release's format. Call this before writing to
    them.
    """
    found = await database.write(generation_state)
    if found is not None and found.format < FORMAT:
        await rebuild(database, genesis, progress, left_s)


async def rebuild(
    database: Database, genesis: Genesis, progress: Progress, left_s: float = READER_GRACE_S
) -> None:
    """Build a new set of ledger-derived tables from the stored blocks, switch to it, and drop the
    old set.
    """
    # Use `keep` so that the reads in between go to the primary, since a replica may lag.
    shard = await database.keep(current_shard, genesis)
    number = await database.keep(begin_generation, genesis, shard)
    writer = BlockWriter(number)
    while not await database.keep(_switch_generation, writer, number):
        pause = asyncio.create_task(asyncio.sleep(PAUSE_S))
        blocks = await database.read(_next_blocks, number, PAYMENTS)
        await pause
        await database.keep(writer.write, blocks)
        progress(blocks[-1].header.height, await database.read(_target_height))
    height = await database.keep(_target_height)  # the switch itself writes the last blocks
    progress(height, height)
    await drop_replaced(database, left_s)


async def drop_replaced(database: Database, left_s: float) -> None:
    """Drop the generations that a rebuild has replaced, after their readers have had `left_s`."""
    await asyncio.sleep(left_s)
    for old in await database.read(_old):
        await database.write(_drop, old)


def current_shard(connection: Connection, genesis: Genesis) -> Shard:
    """Return the banks of the current generation. Raises as `check_network` does."""
    check_network(connection, genesis)
    SHARD_BANKS.create(connection, checkfirst=True)  # an earlier release's database lacks it
    current = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    return shard_of(connection, connection.execute(current).scalar_one())


def begin_generation(connection: Connection, genesis: Genesis, shard: Shard) -> int:
    """Create a new set of tables to rebuild into, or reuse the set from an interrupted rebuild.
    Return its generation number.
    """
    numbers = select(GENERATIONS.c.number)
    for left in connection.scalars(numbers.where(GENERATIONS.c.state == "filling")).all():
        found = generation_state(connection, left)
        if found is not None and found.format == FORMAT and shard_of(connection, left) == shard:
            return int(left)
        _drop(connection, left)
    number = connection.execute(select(func.max(GENERATIONS.c.number))).scalar_one() + 1
    create_generation(connection, genesis, number, "filling")
    record_shard(connection, number, shard)
    return int(number)


def _next_blocks(connection: Connection, number: int, enough: int) -> Sequence[Block]:
    """Return the next batch of stored blocks to index into the tables that are being rebuilt.

    The batch grows until it contains `enough` payments or no stored blocks remain.
    """
    its = select(GENERATIONS.c.height).where(GENERATIONS.c.number == number)
    first = height = int(connection.execute(its).scalar_one()) + 1
    blocks: list[Block] = []
    payments = 0
    while payments < enough and (more := blocks_from(connection, height)):
        blocks += more
        payments += sum(len(block.bodies) for block in more)
        height = more[-1].header.height + 1
    if not blocks:
        raise OperationalError(
            f"cannot rebuild the tables because block {first} is not stored. Configure a new, "
            "empty database; it will be filled from the nodes"
        )
    return blocks


def _target_height(connection: Connection) -> int:
    current = select(GENERATIONS.c.height).where(GENERATIONS.c.state == "current")
    return int(connection.execute(current).scalar_one())


def _switch_generation(connection: Connection, writer: BlockWriter, number: int) -> bool:
    """Index the last remaining blocks into the rebuilt tables, and make them the current tables.
    Return False, without switching, if too many blocks remain.

    The follower is blocked during the switch and then continues in the new generation.
    """
    current, filled = generation_state(connection), generation_state(connection, number)
    if current is None or filled is None:
        raise OperationalError("another rebuild of this database ran at the same time")
    if filled.height < current.height:
        blocks = _next_blocks(connection, number, PAYMENTS // 4)
        if blocks[-1].header.height < current.height:
            return False
        writer.write(connection, blocks)
    make_current(connection, current.number, number)
    return True


def make_current(connection: Connection, old: int, number: int) -> None:
    """Replace generation `old` with generation `number`."""
    for one, state in ((old, "old"), (number, "current")):
        connection.execute(
            update(GENERATIONS).where(GENERATIONS.c.number == one).values(state=state)
        )
    make_views(connection, tables_of(number))


def _old(connection: Connection) -> Sequence[int]:
    """Return the generation numbers of the table sets that a rebuild has replaced."""
    return connection.scalars(
        select(GENERATIONS.c.number).where(GENERATIONS.c.state == "old")
    ).all()


def _drop(connection: Connection, number: int) -> None:
    """Drop one set of ledger-derived tables (a generation).

    The tables are found by their name suffix, because another release may have created different
    ones.
    """
    for name in inspect(connection).get_table_names():
        if name.endswith(f"_{number}"):
            connection.execute(DropTable(Table(name, MetaData())))
    record_shard(connection, number, None)
    connection.execute(delete(GENERATIONS).where(GENERATIONS.c.number == number))
