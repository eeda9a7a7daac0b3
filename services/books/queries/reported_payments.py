"""Lists the payments that a rule of their payer reported, such as a threshold report."""

from typing import Final

from sqlalchemy import select

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.services.books.cursor import place_at
from tallystick.services.books.queries.active_limits import last_position
from tallystick.services.books.queries.holds import legs_at
from tallystick.services.books.queries.index_ranges import of_bank
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.unknown_entries import is_known, known_findings, limit_findings
from tallystick.services.books.view_models import KnownPayment, Page
from tallystick.services.books.visibility import ControlDetail, Viewer

SCANNED_MAX: Final = 20_000
"""Maximum number of payments with stored findings that one page examines."""


def reported_payments(
    look: ReadSnapshot, viewer: Viewer, wanted: ControlQuery
) -> Page[KnownPayment]:
    """Return the first leg of each reported payment of the viewer's bank, newest first.

    A supervisor gets those of `wanted.bank` or of all banks. A page can be short and still have a
    cursor, if the scan reached its limit.
    """
    if not viewer.may_see_controls(ControlDetail.HIDDEN_ROWS, viewer.bank):
        return Page((), look.as_of, None)
    payments, end = look.tables.payments.c, last_position(look)
    end = end if wanted.before is None else min(end, wanted.before.position - 1)
    bank = wanted.bank if viewer.everything else viewer.bank
    noted = select(payments.position, payments.findings).where(
        payments.findings.is_not(None), payments.position <= end, is_known(look.tables.payments)
    )
    if bank is not None:
        noted = noted.where(of_bank(look, payments.payer, bank))
    positions, cursor = list[int](), None
    rows = look.connection.execute(noted.order_by(payments.position.desc()).limit(SCANNED_MAX))
    for scanned, (position, stored) in enumerate(rows.all(), start=1):
        outcomes = [each.outcome for each in known_findings(stored)]
        if REPORT in outcomes + [each.outcome for each in limit_findings(stored)]:
            positions.append(position)
        if len(positions) == wanted.limit or scanned == SCANNED_MAX:
            cursor = place_at(position)
            break
    legs = legs_at(look, viewer, set(positions))
    return Page(tuple(legs[each][0] for each in positions if legs.get(each)), look.as_of, cursor)
