"""Writes certified blocks to the tables, in the same transaction as the new height.

    writer = BlockWriter()
    await database.write(writer.write, blocks)

After a crash, writing resumes without gaps or duplicates. Writing several blocks per transaction is
much cheaper than writing them one at a time.
"""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from sqlalchemy import Connection, select, update

from tallystick.network.wire.bounds import LEGS_MAX
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.money import decimals_of
from tallystick.services.books.certified_block import Block
from tallystick.services.books.projection.address_index import assign_addresses, change_keys
from tallystick.services.books.projection.bank_flows import add_flows
from tallystick.services.books.projection.bank_holdings import add_holdings
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.projection.calendars import write_calendars
from tallystick.services.books.projection.controls import write_controls
from tallystick.services.books.projection.pending import write_pending
from tallystick.services.books.projection.queues import write_queues
from tallystick.services.books.projection.row_batch import RowBatch
from tallystick.services.books.projection.row_builder import build_row_batch
from tallystick.services.books.projection.shard_selection import (
    drop_foreign_rows,
    select_transactions,
)
from tallystick.services.books.projection.table_generations import NEWER, OLDER, generation_state
from tallystick.services.books.projection.writer_cache import WriterCache
from tallystick.services.books.tables import CHUNK_ENTRIES, FORMAT, GENERATIONS, Tables, tables_of


class ConcurrentWriter(OperationalError):
    """The database is not at the expected height because another process writes to it. Nothing was
    written.
    """

    def __init__(self, height: int) -> None:
        self.height = height
        """The database's actual height."""
        super().__init__(
            f"another process is writing to the books database, which is now at block {height}"
        )


class BlockWriter:
    """Indexes blocks by writing their payments and balance changes to the SQL tables.

    It writes to the current tables, or to the table generation `number` during a rebuild. It caches
    balances between calls, and discards the cache if it no longer matches the database.
    """

    def __init__(self, number: int | None = None) -> None:
        self._number = number
        self._carried: WriterCache | None = None

    def write(self, connection: Connection, blocks: Sequence[Block]) -> Sequence[Block]:
        """Write consecutive blocks and return them, in a shard with `kept` set.

        Raises `ConcurrentWriter` if they do not follow the last block written.
        """
        if not blocks:
            return blocks
        found = generation_state(connection, self._number)
        if found is None:
            raise OperationalError("the books database has no tables yet")
        if found.format != FORMAT:
            raise OperationalError(NEWER if found.format > FORMAT else OLDER)
        first, last = blocks[0].header, blocks[-1]
        if first.height != found.height + 1 or first.parent_link != found.link:
            raise ConcurrentWriter(found.height)
        carried = self._carried
        self._carried = None  # so that a failed write leaves no stale cache
        if carried is None or (carried.tables.generation, carried.link) != (
            found.number,
            found.link,
        ):
            carried = WriterCache(tables_of(found.number))
            carried.begin(connection)
        with _gc_disabled():
            if carried.shard is not None:
                blocks = select_transactions(connection, carried, carried.shard, blocks)
            _write(connection, carried, blocks)
        connection.execute(
            update(GENERATIONS)
            .where(GENERATIONS.c.number == found.number)
            .values(height=last.header.height, link=last.link)
        )
        carried.link = last.link
        self._carried = carried
        return blocks


@contextmanager
def _gc_disabled() -> Iterator[None]:
    """Disable garbage collection temporarily. Rows have no cycles, and collection would take 10% of
    the time.
    """
    collecting = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collecting:
            gc.enable()


def _write(connection: Connection, carried: WriterCache, blocks: Sequence[Block]) -> None:
    tables, sheet = carried.tables, build_row_batch(connection, carried, blocks)
    if carried.shard is not None:
        drop_foreign_rows(sheet, carried, carried.shard)
    insert_rows(connection, tables.blocks, sheet.blocks)
    _write_accounts(connection, tables, sheet)
    insert_rows(connection, tables.assets, sheet.assets)
    insert_rows(connection, tables.changes, sheet.changes)
    _write_changes(connection, tables, sheet)
    insert_rows(connection, tables.payments, sheet.payments)
    insert_rows(connection, tables.entries, sheet.entries)
    write_pending(connection, tables, sheet.pending)
    write_controls(connection, tables, sheet.controls)
    insert_rows(connection, tables.controls.attestations, sheet.attestations)
    write_calendars(connection, tables.queues, sheet.calendars)
    heights = range(blocks[0].header.height, blocks[-1].header.height + 1)
    write_queues(connection, tables, sheet.queues, heights)
    insert_rows(
        connection,
        tables.stretches,
        [_stretch(connection, tables, *ends) for ends in sheet.stretches],
    )
    net = add_flows(connection, tables, sheet.moves, carried.shard)
    for key, issued_minor in sheet.issued.items():
        net[key] = net.get(key, 0) + issued_minor
    add_holdings(connection, tables, carried.holdings, net)


def _write_accounts(connection: Connection, tables: Tables, sheet: RowBatch) -> None:
    addresses = assign_addresses(connection, tables, sheet.addresses) if sheet.addresses else {}
    new = [(*row, addresses.get(account)) for account, row in sheet.accounts.items()]
    insert_rows(connection, tables.accounts, new)
    for account, (number, _, participant, serial, tier, opened) in sheet.opened.items():
        connection.execute(
            update(tables.accounts)
            .where(tables.accounts.c.number == number)
            .values(
                participant=participant,
                serial=serial,
                tier=tier,
                opened=opened,
                address=addresses[account],
            )
        )
    change_keys(connection, tables, sheet.spenders)


def _write_changes(connection: Connection, tables: Tables, sheet: RowBatch) -> None:
    """Write the changes to accounts' limit tiers, and the decimal places and issuer of each new
    asset.

    An asset's row may predate the asset, if an earlier transaction mentioned its code.
    """
    accounts, assets = tables.accounts, tables.assets
    for position, account, tier in sheet.tiers:
        named = accounts.c.account == account
        number, before = connection.execute(
            select(accounts.c.number, accounts.c.tier).where(named)
        ).one()
        insert_rows(connection, tables.tiers, [(number, position, before)])
        connection.execute(update(accounts).where(named).values(tier=tier))
    for code, asset in sheet.founded.items():
        known = {"exponent": decimals_of(code), "issuer": asset.issuer}
        connection.execute(update(assets).where(assets.c.code == code).values(known))


def _stretch(
    connection: Connection, tables: Tables, account: int, asset: int, position: int, number: int
) -> tuple[int, ...]:
    """Return a summary row with the lowest balance in a fixed-size chunk of an account's history.

    The row is for the `stretches` table, and covers the `CHUNK_ENTRIES` entries that end with
    entry `number`, and any further legs at its `position`.
    """
    entries = tables.entries
    last = (
        select(entries.c.balance_minor, entries.c.position, entries.c.number)
        .where(
            entries.c.account == account, entries.c.asset == asset, entries.c.position <= position
        )
        .order_by(entries.c.position.desc(), entries.c.side.desc())
        .limit(CHUNK_ENTRIES + LEGS_MAX)
        .subquery()
    )
    chunk = select(last.c.balance_minor, last.c.position).where(
        last.c.number > number - CHUNK_ENTRIES
    )
    lowest = chunk.order_by(last.c.balance_minor, last.c.position).limit(1)
    lowest_minor, lowest_at = connection.execute(lowest).one()
    return account, asset, position, lowest_minor, lowest_at
