"""Maintains each bank's total balance per asset for every 15-minute interval in which it changed.

A bank's position at any time is then one index lookup, however many customers it has. The sum over
all banks equals the amount issued, less the amount redeemed.
"""

from sqlalchemy import Connection, select

from tallystick.services.books.index.projection.bank_flows import NetChanges
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.bulk_insert import build_row, build_row_update, insert_rows

Holdings = dict[tuple[int, int], tuple[int, int]]
"""Maps (bank, asset) to the last interval in which its total changed, and that total."""


def read_latest_holdings(connection: Connection, tables: Tables) -> Holdings:
    """Return the latest total for every bank and asset."""
    holdings, banks, assets = tables.holdings.c, tables.banks.c, tables.assets.c
    latest_quarter = (
        select(holdings.quarter)
        .where(holdings.bank == banks.number, holdings.asset == assets.number)
        .order_by(holdings.quarter.desc())
        .limit(1)
        .scalar_subquery()
    )
    latest_quarters = (
        select(
            banks.number.label("bank"),
            assets.number.label("asset"),
            latest_quarter.label("quarter"),
        )
        .join_from(tables.banks, tables.assets, assets.exponent.is_not(None))
        .subquery()
    )
    rows = connection.execute(
        select(holdings.bank, holdings.asset, holdings.quarter, holdings.balance_minor).join_from(
            latest_quarters,
            tables.holdings,
            (holdings.bank == latest_quarters.c.bank)
            & (holdings.asset == latest_quarters.c.asset)
            & (holdings.quarter == latest_quarters.c.quarter),
        )
    )
    return {(row.bank, row.asset): (row.quarter, row.balance_minor) for row in rows}


def add_holdings(
    connection: Connection, tables: Tables, latest_totals: Holdings, net_changes: NetChanges
) -> None:
    """Apply net balance changes to each bank's total holdings, both in the database and in the
    in-memory cache of the latest totals (`latest_totals`).
    """
    new_rows, updated_rows = [], []
    for (quarter, bank, asset), moved_minor in sorted(net_changes.items()):
        if moved_minor:
            previous_quarter, balance_minor = latest_totals.get((bank, asset), (-1, 0))
            balance_minor += moved_minor
            latest_totals[bank, asset] = quarter, balance_minor
            if quarter == previous_quarter:
                key = {"its_bank": bank, "its_asset": asset, "its_quarter": quarter}
                updated_rows.append(key | {"balance_minor": balance_minor})
            else:
                key = {"bank": bank, "asset": asset, "quarter": quarter}
                new_rows.append(build_row(tables.holdings, **key, balance_minor=balance_minor))
    insert_rows(connection, tables.holdings, new_rows)
    if updated_rows:
        statement = build_row_update(tables.holdings, ("bank", "asset", "quarter"))
        connection.execute(statement, updated_rows)
