"""Computes the booked balances for account statements. A payment that is held for review reduces
the booked balance only when it settles.

The ledger reserves the funds of a held payment immediately, so the ledger balance is the available
balance. A statement shows both balances.
"""

from sqlalchemy import func, not_, select

from tallystick.services.database.cursor import first_block_position, last_block_position
from tallystick.services.database.queries.index_ranges import entry_join_condition
from tallystick.services.database.queries.reserved_funds import load_reserved_funds
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.unknown_entries import known_row_condition
from tallystick.services.database.view_models import Line


def booked_balance_change_minor(line: Line) -> int:
    """Return the change in the booked balance caused by one line of an account's history."""
    return line.paid_minor


def count_unknown_entries(
    snapshot: ReadSnapshot, account: int, asset: int, first_height: int, last_height: int
) -> int:
    """Count an account's entries in a block range that this software version cannot interpret."""
    entries, payments = snapshot.tables.entries, snapshot.tables.payments
    count = snapshot.connection.scalar(
        select(func.count())
        .select_from(entries.join(payments, entry_join_condition(snapshot)))
        .where(
            entries.c.account == account,
            entries.c.asset == asset,
            entries.c.position.between(
                first_block_position(first_height), last_block_position(last_height)
            ),
            not_(known_row_condition(payments)),
        )
    )
    return count or 0


def fetch_balances(
    snapshot: ReadSnapshot, account: int, asset: int, height: int
) -> tuple[int, int]:
    """Return an account's booked and available balances after a block, in minor units."""
    position = last_block_position(height)
    available_minor = fetch_running_totals(snapshot, account, asset, position).balance_minor
    return available_minor + load_reserved_funds(snapshot, account, position)[
        asset
    ], available_minor
