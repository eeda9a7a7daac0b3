"""Builds verifiable account statements from stored account proofs and blocks.

Verification of statements and collection of account proofs are in other modules.
"""

import zlib
from collections.abc import Sequence
from typing import Final
from zoneinfo import ZoneInfo

from sqlalchemy import select

from tallystick.network.proofs.receipts import INTERIM, Cause, Receipt, Status
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.proofs.statement_file import ProvenStatement, statement_of
from tallystick.network.proofs.statement_verifier import PART_MS_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.account_proofs import ACCOUNT_PROOFS, RECORD
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.cursor import Place, last_position_in, place_at
from tallystick.services.books.queries.account_history import history
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.periods import period_of, time_of
from tallystick.services.books.queries.statement_periods import statement_period
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.view_models import Line
from tallystick.services.books.visibility import Viewer

PAYMENTS_MAX: Final = 10_000
"""Maximum number of payments in one statement."""
RECEIPT_BATCH: Final = 50
"""Number of receipts built per read snapshot."""


async def prove(
    books: Books, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> ProvenStatement:
    """Build a verifiable statement that covers at least blocks `first_height` to `last_height`.

    It extends from the last stored proof before the range to the first one after it.

    Raises:
        Refused: FORBIDDEN for a customer's token, because receipts contain AML findings; NOT_FOUND
            if proofs are missing; OVERSIZED if there are more than `PAYMENTS_MAX` payments.
    """
    records = await books.ask(_records, viewer, account, first_height, last_height)
    begin, end = (records[at].block.header.height for at in (0, -1))
    wanted: PaymentQuery | None = PaymentQuery(
        after=place_at(last_position_in(begin)),
        before=Place(end + 1, 0),
        newest_first=False,
        limit=RECEIPT_BATCH,
    )
    receipts: list[Receipt] = []
    while wanted is not None:
        some, wanted = await books.ask(_receipts, viewer, account, wanted)
        receipts += some
        if len(receipts) > PAYMENTS_MAX:
            raise Refused(
                RejectReason.OVERSIZED,
                f"The period has more than {PAYMENTS_MAX} settled or held payments. Request a "
                "shorter period.",
            )
    return statement_of(account, records, receipts)


def past_heights(
    look: ReadSnapshot, period: str, zone: ZoneInfo, account: bytes = b""
) -> tuple[int, int]:
    """Return the first and last block heights needed to prove a completed year, month or day.

    The last block is the first one after the period, because only its timestamp proves that nothing
    is missing at the end. It is omitted if the network was stopped for longer than a statement can
    span. Raises `Refused(BAD_REQUEST)` if the period has not ended or has no blocks.

    One statement proves all of `account`'s assets. If any has a business calendar, the range covers
    each asset's business dates, and also the calendar days once those are over.
    """
    days, found = period_of(look, period, zone), statement_period(look, account, period, zone)
    if not found.has_ended:
        raise Refused(RejectReason.BAD_REQUEST, f"The period {period} has not ended yet.")
    first, last = min(found.first_height, days.first_height), found.last_height
    are_days_over = days.end_ms <= look.as_of.time_ms
    if are_days_over:
        last = max(last, days.last_height)
    if last < first:
        raise Refused(RejectReason.BAD_REQUEST, f"The network produced no blocks in {period}.")
    if not are_days_over or last > days.last_height:
        return first, last  # the last block is already at or after the close
    pause_ms = time_of(look, last + 1) - time_of(look, last)
    return first, last + (pause_ms <= PART_MS_MAX)


def has_proofs(look: ReadSnapshot, viewer: Viewer, account: bytes, first: int, last: int) -> bool:
    """Return whether the stored proofs cover these blocks.

    Raises `Refused` if the viewer may not request such a statement.
    """
    try:
        _records(look, viewer, account, first, last)
    except Refused as refused:
        if refused.reason is RejectReason.NOT_FOUND:
            return False
        raise
    return True


def _receipts(
    look: ReadSnapshot, viewer: Viewer, account: bytes, wanted: PaymentQuery
) -> tuple[list[Receipt], PaymentQuery | None]:
    """Return the receipts for one page of history, and the query for the next page."""
    page, receipts = history(look, viewer, account, wanted), ReceiptBuilder(look.connection)
    places = dict.fromkeys(line.place for line in page.lines if _belongs(line))
    return [receipts.at(place) for place in places], wanted.next(page)


def _belongs(line: Line) -> bool:
    """Return whether a payment belongs in the statement: it moved the account's funds, became
    pending or stopped being pending. These are the outcomes for which `postings_to` has a result.
    """
    return line.status in {Status.SETTLED, *INTERIM} or line.cause != Cause.TRANSACTION


def _records(
    look: ReadSnapshot, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> list[ProvenRecord]:
    """Select the fewest stored account state proofs that a verifiable statement needs to cover a
    range of blocks.
    """
    require_readable_account(look, viewer, account)
    if viewer.is_customer:
        raise Refused(
            RejectReason.FORBIDDEN,
            "Only your bank can generate statements with proofs. Request one from your bank.",
        )
    if not 1 <= first_height <= last_height:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "Invalid block range: the first block must be at least 1 and not after the last block.",
        )
    table = ACCOUNT_PROOFS.c
    kept = look.connection.execute(
        select(table.height, table.time_ms)
        .where(table.account == account, table.height.between(1, look.as_of.height))
        .order_by(table.height)
    ).all()
    # Nothing before block 1 is certified, so block 1's own payments appear in no statement.
    before = [each for each in kept if each.height < max(2, first_height)]
    behind = [each for each in kept if each.height > last_height]
    behind = behind or [each for each in kept if each.height == last_height]
    if not before or not behind:
        raise Refused(RejectReason.NOT_FOUND, _missing_proofs_message(kept))
    chosen, inner = [before[-1]], [each for each in kept if before[-1].height < each.height]
    while chosen[-1].height < last_height:
        reached = [each for each in inner if chosen[-1].height < each.height <= behind[0].height]
        within = [each for each in reached if each.time_ms <= chosen[-1].time_ms + PART_MS_MAX]
        if not within:
            raise Refused(
                RejectReason.NOT_FOUND,
                "The statement cannot be proven: it needs a proof of the account's balance at "
                "least every 24 hours, but none was stored within 24 hours after block "
                f"{chosen[-1].height}.",
            )
        chosen.append(within[-1])
    heights = [each.height for each in chosen]
    rows = look.connection.scalars(
        select(table.data)
        .where(table.account == account, table.height.in_(heights))
        .order_by(table.height)
    )
    return [RECORD.decode_own(zlib.decompress(data or b"")) for data in rows]


def _missing_proofs_message(kept: Sequence[object]) -> str:
    if not kept:
        return (
            "No proofs are stored for this account yet. To generate them, call PUT …/proofs with "
            "this period."
        )
    first, last = (getattr(kept[at], "height", 0) for at in (0, -1))
    return (
        f"Proofs for this account are stored only from block {first} to block {last}. To generate "
        "more, call PUT …/proofs with this period."
    )
