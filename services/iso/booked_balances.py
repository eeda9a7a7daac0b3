"""Balances and entries as banks book them: money that waits is booked when it goes, and not while it waits.

On the ledger it leaves the payer's account at once and lies aside, so the account's balance there is what can be spent. A statement names both.
"""

from typing import Final

from sqlalchemy import func, not_, or_, select

from tallystick.network.proofs.receipts import INTERIM, Status
from tallystick.services.books.cursor import first_of, last_of
from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.queries.running_totals import standing
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.unknown_entries import is_known
from tallystick.services.books.view_models import Line

WAITS_AT_MOST: Final = 2
"""Times `max_validity_ms`: nothing waits for longer than one, and ends in one of the blocks that follow."""


def booked_minor(line: Line) -> int:
    """What a line of an account's history changed in the booked balance."""
    if line.status is not Status.SETTLED or line.status in INTERIM:
        return 0
    return line.moved_minor or -line.asked_minor  # 0: it had waited, and its money was aside


def count_unknown(look: Look, account: int, asset: int, first_height: int, last_height: int) -> int:
    """Return how many of an account's entries in these blocks this release cannot interpret."""
    entries, payments = look.tables.entries, look.tables.payments
    count = look.connection.scalar(
        select(func.count())
        .select_from(entries.join(payments, payments.c.position == entries.c.position))
        .where(
            entries.c.account == account,
            entries.c.asset == asset,
            entries.c.position.between(first_of(first_height), last_of(last_height)),
            not_(is_known(payments)),
        )
    )
    return count or 0


def balances_after(look: Look, account: int, asset: int, height: int) -> tuple[int, int]:
    """What was booked after a block, and what could be spent, in minor units."""
    position = last_of(height)
    spendable = standing(look, account, asset, position).balance_minor
    longest_ms = WAITS_AT_MOST * look.genesis.parameters.max_validity_ms
    oldest = first_of(height_at(look, time_of(look, height) - longest_ms))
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
