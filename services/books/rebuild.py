"""Makes all tables that follow from the ledger anew, from the records that the books keep. No node is asked.

The new generation fills beside the current one, which is read and written meanwhile, and takes its place in one transaction. Killed at any
moment, the next call goes on where this one stood. Not here: what people have added (`store`), which stays as it is.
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
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import create_generation, standing
from tallystick.services.books.sql_views import make_views
from tallystick.services.books.tables import FORMAT, GENERATIONS, tables_of

PAYMENTS: Final = 20_000
"""In one transaction, about: half a second, in which the follower waits with what is new."""
PAUSE_S: Final = 0.1
"""Between two of them, in which the next blocks are read: the follower asks for its turn this often."""
LEFT_S: Final = 10.0
"""How long whoever reads the old tables at the change-over may take to finish."""

Progress = Callable[[int, int], None]
"""Told (height reached, height of the books) after each transaction."""


async def renew(
    database: Database, genesis: Genesis, progress: Progress, left_s: float = LEFT_S
) -> None:
    """Rebuild if an older release has made the tables. For whoever is about to write into them."""
    found = await database.write(standing)
    if found is not None and found.format < FORMAT:
        await rebuild(database, genesis, progress, left_s)


async def rebuild(
    database: Database, genesis: Genesis, progress: Progress, left_s: float = LEFT_S
) -> None:
    """Fill a new generation, change over to it, drop the old one."""
    # By `keep`, so that what is read in between comes from the primary: a replica may not have it yet.
    number = await database.keep(_begin, genesis)
    writer = BlockWriter(number)
    while not await database.keep(_change_over, writer, number):
        pause = asyncio.create_task(asyncio.sleep(PAUSE_S))
        blocks = await database.read(_next_blocks, number, PAYMENTS)
        await pause
        await database.keep(writer.write, blocks)
        progress(blocks[-1].header.height, await database.read(_goal))
    height = await database.keep(_goal)  # the change-over writes the last blocks itself
    progress(height, height)
    await asyncio.sleep(left_s)
    for old in await database.read(_old):
        await database.write(_drop, old)


def _begin(connection: Connection, genesis: Genesis) -> int:
    """The number of the generation to fill: one that a killed rebuild has left, or a new one."""
    numbers = select(GENERATIONS.c.number)
    for left in connection.scalars(numbers.where(GENERATIONS.c.state == "filling")).all():
        found = standing(connection, left)
        if found is not None and found.format == FORMAT:
            return int(left)
        _drop(connection, left)
    number = connection.execute(select(func.max(GENERATIONS.c.number))).scalar_one() + 1
    create_generation(connection, genesis, number, "filling")
    return int(number)


def _next_blocks(connection: Connection, number: int, enough: int) -> Sequence[Block]:
    """What the new generation lacks, up to the run that brings it to `enough` payments."""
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
            f"the books hold no record of block {first}, so their tables cannot be made anew. Name another database: it fills by itself"
        )
    return blocks


def _goal(connection: Connection) -> int:
    current = select(GENERATIONS.c.height).where(GENERATIONS.c.state == "current")
    return int(connection.execute(current).scalar_one())


def _change_over(connection: Connection, writer: BlockWriter, number: int) -> bool:
    """Write the last blocks and make the new generation the current one, unless it lacks too many. The follower waits meanwhile, and goes
    on in the new one."""
    current, filled = standing(connection), standing(connection, number)
    if current is None or filled is None:
        raise OperationalError("another rebuild of these books has run at the same time")
    if filled.height < current.height:
        blocks = _next_blocks(connection, number, PAYMENTS // 4)
        if blocks[-1].header.height < current.height:
            return False
        writer.write(connection, blocks)
    for one, state in ((current.number, "old"), (number, "current")):
        connection.execute(
            update(GENERATIONS).where(GENERATIONS.c.number == one).values(state=state)
        )
    make_views(connection, tables_of(number))
    return True


def _old(connection: Connection) -> Sequence[int]:
    """Generations that nobody needs any more."""
    return connection.scalars(
        select(GENERATIONS.c.number).where(GENERATIONS.c.state == "old")
    ).all()


def _drop(connection: Connection, number: int) -> None:
    """By name, since another release may have had other tables."""
    for name in inspect(connection).get_table_names():
        if name.endswith(f"_{number}"):
            connection.execute(DropTable(Table(name, MetaData())))
    connection.execute(delete(GENERATIONS).where(GENERATIONS.c.number == number))
