"""An account's turnover: the payments that settled in a period.

A reservation reduces the balance immediately, and whatever is not paid returns at its end. `Totals`
counts both movements, because it explains the balance. Turnover counts neither, and counts a
released payment in the period of its release.
"""

from dataclasses import dataclass

from sqlalchemy import or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.database.cursor import first_block_position, last_block_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import Totals
from tallystick.services.books.queries.name_lookup import lookup_asset_number
from tallystick.services.books.queries.reserved_funds import reserves_funds_condition


@dataclass(frozen=True, slots=True)
class Turnover:
    """The settled amounts that an account received and paid in one asset during a period, and the
    funds reserved for its held payments.

    Opening balance + received - paid - `newly_reserved_minor` = closing balance.
    """

    received_minor: int = 0
    paid_minor: int = 0
    reserved_before_minor: int = 0
    """Funds reserved for held payments at the start of the period."""
    reserved_after_minor: int = 0

    @property
    def newly_reserved_minor(self) -> int:
        """The increase in reserved funds over the period. Negative if they decreased."""
        return self.reserved_after_minor - self.reserved_before_minor


def compute_turnover(
    snapshot: ReadSnapshot, account: int, totals: Totals, first_height: int, last_height: int
) -> Turnover:
    """Return the turnover of an account, given its totals for the same blocks."""
    waits = snapshot.tables.waits.c
    payments = snapshot.tables.payments.c
    period_start = first_block_position(first_height)
    period_end = last_block_position(last_height)
    hold_end_conditions = payments.position == waits.ended, payments.leg == waits.leg
    settled_amount = select(payments.amount_minor).where(
        *hold_end_conditions, payments.status == int(Status.SETTLED)
    )
    holds = snapshot.connection.execute(
        select(
            waits.amount_minor, waits.position, waits.ended, settled_amount.scalar_subquery()
        ).where(
            reserves_funds_condition(snapshot),
            waits.payer == account,
            waits.position <= period_end,
            waits.asset == lookup_asset_number(snapshot, totals.asset.code),
            or_(waits.ended.is_(None), waits.ended >= period_start),
        )
    )
    # The totals count reserving and releasing funds as movements. Keep only what settled.
    received = totals.in_minor
    paid = totals.out_minor
    reserved_before = 0
    reserved_after = 0
    for held_minor, start_position, end_position, settled_minor in holds:
        if start_position < period_start:
            reserved_before += held_minor
        else:
            paid -= held_minor
        if end_position is None or end_position > period_end:
            reserved_after += held_minor
        else:
            paid += settled_minor or 0
            received -= held_minor - (settled_minor or 0)
    return Turnover(received, paid, reserved_before, reserved_after)
