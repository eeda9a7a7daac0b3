"""An account's turnover: the payments that settled in a period.

A reservation reduces the balance immediately, and whatever is not paid returns at its end. `Totals`
counts both movements, because it explains the balance. Turnover counts neither, and counts a
released payment in the period of its release.
"""

from dataclasses import dataclass

from sqlalchemy import or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.name_lookup import asset_number
from tallystick.services.books.queries.reserved_funds import reserves
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Totals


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


def turnover(
    look: ReadSnapshot, account: int, totals: Totals, first_height: int, last_height: int
) -> Turnover:
    """Return the turnover of an account, given its totals for the same blocks."""
    waits, payments = look.tables.waits.c, look.tables.payments.c
    low, high = first_position_in(first_height), last_position_in(last_height)
    its_end = payments.position == waits.ended, payments.leg == waits.leg
    settled = select(payments.amount_minor).where(*its_end, payments.status == int(Status.SETTLED))
    holds = look.connection.execute(
        select(waits.amount_minor, waits.position, waits.ended, settled.scalar_subquery()).where(
            reserves(look),
            waits.payer == account,
            waits.position <= high,
            waits.asset == asset_number(look, totals.asset.code),
            or_(waits.ended.is_(None), waits.ended >= low),
        )
    )
    received, paid, before, after = totals.in_minor, totals.out_minor, 0, 0
    for minor, began, ended, paid_minor in holds:
        if began < low:
            before += minor
        else:
            paid -= minor
        if ended is None or ended > high:
            after += minor
        else:
            paid += paid_minor or 0
            received -= minor - (paid_minor or 0)
    return Turnover(received, paid, before, after)
