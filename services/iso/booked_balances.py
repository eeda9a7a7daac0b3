"""Computes the booked balances for account statements. A payment that is held for review reduces
the booked balance only when it settles.

The ledger reserves the funds of a held payment immediately, so the ledger balance is the available
balance. A statement shows both balances.
"""

from sqlalchemy import func, not_, select

from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.index_ranges import of_entry
from tallystick.services.books.queries.reserved_funds import reserved_at
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import is_known
from tallystick.services.books.view_models import Line


def booked_minor(line: Line) -> int:
    """Return the change in the booked balance caused by one line of an account's history."""
    return line.paid_minor


def count_unknown(
    look: ReadSnapshot, account: int, asset: int, first_height: int, last_height: int
) -> int:
    """Count an account's entries in a block range that this software version cannot interpret."""
    entries, payments = look.tables.entries, look.tables.payments
    count = look.connection.scalar(
        select(func.count())
        .select_from(entries.join(payments, of_entry(look)))
        .where(
            entries.c.account == account,
            entries.c.asset == asset,
            entries.c.position.between(
                first_position_in(first_height), last_position_in(last_height)
            ),
            not_(is_known(payments)),
        )
    )
    return count or 0


def balances_after(look: ReadSnapshot, account: int, asset: int, height: int) -> tuple[int, int]:
    """Return an account's booked and available balances after a block, in minor units."""
    position = last_position_in(height)
    spendable = running_totals_at(look, account, asset, position).balance_minor
    return spendable + reserved_at(look, account, position)[asset], spendable
