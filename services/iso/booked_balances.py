"""Computes the booked balances for account statements. A payment that is held for review reduces
the booked balance only when it settles.

The ledger reserves the funds of a held payment immediately, so the ledger balance is the available
balance. A statement shows both balances.
"""

from typing import Final

from sqlalchemy import func, not_, or_, select

from tallystick.network.proofs.receipts import INTERIM, Status
from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import is_known
from tallystick.services.books.view_models import Line

HOLD_PERIODS_MAX: Final = 2
"""Upper limit on the age of a held payment, in multiples of `max_validity_ms`. A hold lasts at most
one such period and is resolved in one of the following blocks.
"""


def booked_minor(line: Line) -> int:
    """Return the change in the booked balance caused by one line of an account's history."""
    if line.status is not Status.SETTLED or line.status in INTERIM:
        return 0
    # 0 if the payment was held, because its funds were already reserved
    return line.moved_minor or -line.asked_minor


def count_unknown(
    look: ReadSnapshot, account: int, asset: int, first_height: int, last_height: int
) -> int:
    """Count an account's entries in a block range that this software version cannot interpret."""
    entries, payments = look.tables.entries, look.tables.payments
    count = look.connection.scalar(
        select(func.count())
        .select_from(entries.join(payments, payments.c.position == entries.c.position))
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
    longest_ms = HOLD_PERIODS_MAX * look.genesis.parameters.max_validity_ms
    oldest = first_position_in(height_at(look, time_of(look, height) - longest_ms))
    waits = look.tables.waits.c
    aside = look.connection.scalar(
        select(func.sum(waits.amount_minor)).where(
            waits.payer == account,
            waits.position.between(oldest, position),
            waits.asset == asset,
            or_(waits.ended.is_(None), waits.ended > position),
        )
    )
    return spendable + int(aside or 0), spendable
