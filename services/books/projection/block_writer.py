"""The writer of the books: certified blocks become rows, in one transaction with the height.

    writer = BlockWriter()
    await database.write(writer.write, blocks)

Killed at any moment, it goes on without a gap or a double row. Several blocks in one transaction cost much less than one each.
"""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from sqlalchemy import Connection, select, update

from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.money import decimals_of
from tallystick.services.books.certified_block import Block
from tallystick.services.books.projection.address_index import change_keys, free_addresses
from tallystick.services.books.projection.bank_flows import add_flows
from tallystick.services.books.projection.bank_holdings import add_holdings
from tallystick.services.books.projection.bulk_insert import insert_rows
from tallystick.services.books.projection.holds import write_decisions, write_ends
from tallystick.services.books.projection.row_builder import Sheet, sheet_of
from tallystick.services.books.projection.table_generations import NEWER, OLDER, standing
from tallystick.services.books.projection.writer_cache import Carried
from tallystick.services.books.tables import FORMAT, GENERATIONS, STRETCH, Tables, tables_of


class AnotherWriter(OperationalError):
    """The books stand elsewhere than these blocks begin: somebody else writes them. Nothing was written."""

    def __init__(self, height: int) -> None:
        self.height = height
        """Where they stand."""
        super().__init__(f"another process writes these books: they stand at block {height}")


class BlockWriter:
    """Writes into one generation, or into whichever is current. Remembers balances between two calls, and notices by itself when what it
    remembers is not what the database holds."""

    def __init__(self, number: int | None = None) -> None:
        self._number = number
        self._carried: Carried | None = None

    def write(self, connection: Connection, blocks: Sequence[Block]) -> None:
        """Add these blocks, the first of which follows on the last one written, or raise `AnotherWriter`."""
        if not blocks:
            return
        found = standing(connection, self._number)
        if found is None:
            raise OperationalError("the books have no tables yet")
        if found.format != FORMAT:
            raise OperationalError(NEWER if found.format > FORMAT else OLDER)
        first, last = blocks[0].header, blocks[-1]
        if first.height != found.height + 1 or first.parent_link != found.link:
            raise AnotherWriter(found.height)
        carried = self._carried
        self._carried = None  # whatever goes wrong now, nobody goes on from it
        if carried is None or (carried.tables.generation, carried.link) != (
            found.number,
            found.link,
        ):
            carried = Carried(tables_of(found.number))
            carried.begin(connection)
        with _uncollected():
            _write(connection, carried, blocks)
        connection.execute(
            update(GENERATIONS)
            .where(GENERATIONS.c.number == found.number)
            .values(height=last.header.height, link=last.link)
        )
        carried.link = last.link
        self._carried = carried


@contextmanager
def _uncollected() -> Iterator[None]:
    """Rows are many small objects, and none hangs in a circle: looking for one would take a tenth of the time."""
    collecting = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collecting:
            gc.enable()


def _write(connection: Connection, carried: Carried, blocks: Sequence[Block]) -> None:
    tables, sheet = carried.tables, sheet_of(connection, carried, blocks)
    insert_rows(connection, tables.blocks, sheet.blocks)
    _write_accounts(connection, tables, sheet)
    insert_rows(connection, tables.assets, sheet.assets)
    insert_rows(connection, tables.changes, sheet.changes)
    _write_changes(connection, tables, sheet)
    insert_rows(connection, tables.payments, sheet.payments)
    insert_rows(connection, tables.entries, sheet.entries)
    insert_rows(connection, tables.waits, sheet.waits)
    write_decisions(connection, tables, sheet.decisions)
    write_ends(connection, tables, sheet.ends)
    insert_rows(
        connection,
        tables.stretches,
        [_stretch(connection, tables, *ends) for ends in sheet.stretches],
    )
    net = add_flows(connection, tables, sheet.moves)
    for key, issued_minor in sheet.issued.items():
        net[key] = net.get(key, 0) + issued_minor
    add_holdings(connection, tables, carried.holdings, net)


def _write_accounts(connection: Connection, tables: Tables, sheet: Sheet) -> None:
    addresses = free_addresses(connection, tables, sheet.addresses) if sheet.addresses else {}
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


def _write_changes(connection: Connection, tables: Tables, sheet: Sheet) -> None:
    """New tiers, and what an asset is that may have been named before it existed."""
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
    connection: Connection, tables: Tables, account: int, asset: int, position: int
) -> tuple[int, ...]:
    """The row over the last `STRETCH` entries up to this one."""
    entries = tables.entries
    last = (
        select(entries.c.balance_minor, entries.c.position)
        .where(
            entries.c.account == account, entries.c.asset == asset, entries.c.position <= position
        )
        .order_by(entries.c.position.desc(), entries.c.side.desc())
        .limit(STRETCH)
        .subquery()
    )
    lowest = select(last).order_by(last.c.balance_minor, last.c.position).limit(1)
    lowest_minor, lowest_at = connection.execute(lowest).one()
    return account, asset, position, lowest_minor, lowest_at
