"""Statements with proofs (`network.proofs.statement_verifier`), made from what the books keep: proofs of accounts, and the blocks.

Not here: the check, and how proofs of accounts come into the books (`account_proofs`).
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
from tallystick.services.books.block_store.receipts import Receipts
from tallystick.services.books.cursor import Place, last_of, place_at
from tallystick.services.books.queries.account_history import history
from tallystick.services.books.queries.filters import Wanted
from tallystick.services.books.queries.name_lookup import own_account
from tallystick.services.books.queries.periods import period_of, time_of
from tallystick.services.books.read_snapshot import Books, Look
from tallystick.services.books.view_models import Line
from tallystick.services.books.visibility import Viewer

PAYMENTS_MAX: Final = 10_000
"""In one statement."""
AT_ONCE: Final = 50
"""Receipts made within one look."""


async def prove(
    books: Books, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> ProvenStatement:
    """The statement of at least these blocks: from the last proof before them to the first one behind them.

    `Refused(FORBIDDEN)` for a customer's token, since receipts show what rules saw; NOT_FOUND where no proofs were kept; OVERSIZED for
    more than `PAYMENTS_MAX` payments.
    """
    records = await books.ask(_records, viewer, account, first_height, last_height)
    begin, end = (records[at].block.header.height for at in (0, -1))
    wanted: Wanted | None = Wanted(
        after=place_at(last_of(begin)),
        before=Place(end + 1, 0),
        newest_first=False,
        limit=AT_ONCE,
    )
    receipts: list[Receipt] = []
    while wanted is not None:
        some, wanted = await books.ask(_receipts, viewer, account, wanted)
        receipts += some
        if len(receipts) > PAYMENTS_MAX:
            raise Refused(
                RejectReason.OVERSIZED,
                f"More than {PAYMENTS_MAX} payments settled or waited in that time; ask for a shorter one.",
            )
    return statement_of(account, records, receipts)


def past_heights(look: Look, period: str, zone: ZoneInfo) -> tuple[int, int]:
    """Return the first and the last block that prove a year, month or day that is over. `Refused(BAD_REQUEST)` for one that is not, or has
    no block.

    The last one is the first block after the period, since only its time shows that nothing is missing at the end; unless the network stood
    still for longer than a statement can bridge.
    """
    found = period_of(look, period, zone)
    if found.end_ms > look.as_of.time_ms:
        raise Refused(RejectReason.BAD_REQUEST, f"{period} is not over yet.")
    if found.last_height < found.first_height:
        raise Refused(RejectReason.BAD_REQUEST, f"The network made no block in {period}.")
    pause_ms = time_of(look, found.last_height + 1) - time_of(look, found.last_height)
    return found.first_height, found.last_height + (pause_ms <= PART_MS_MAX)


def has_proofs(look: Look, viewer: Viewer, account: bytes, first: int, last: int) -> bool:
    """Return whether `prove` finds proofs for these blocks. `Refused` if he may have no such statement."""
    try:
        _records(look, viewer, account, first, last)
    except Refused as refused:
        if refused.reason is RejectReason.NOT_FOUND:
            return False
        raise
    return True


def _receipts(
    look: Look, viewer: Viewer, account: bytes, wanted: Wanted
) -> tuple[list[Receipt], Wanted | None]:
    """The receipts of one page, and how to go on."""
    page, receipts = history(look, viewer, account, wanted), Receipts(look.connection)
    places = dict.fromkeys(line.place for line in page.lines if _belongs(line))
    return [receipts.at(place) for place in places], wanted.next(page)


def _belongs(line: Line) -> bool:
    """Whether a payment moved money of the account, or waited."""
    return line.status in {Status.SETTLED, *INTERIM} or line.cause != Cause.TRANSACTION


def _records(
    look: Look, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> list[ProvenRecord]:
    """As few proofs as lead through these blocks."""
    own_account(look, viewer, account)
    if viewer.is_customer:
        raise Refused(
            RejectReason.FORBIDDEN, "Your bank makes statements with proofs; ask it for one."
        )
    if not 1 <= first_height <= last_height:
        raise Refused(RejectReason.BAD_REQUEST, "A statement goes from a block to a later one.")
    table = ACCOUNT_PROOFS.c
    kept = look.connection.execute(
        select(table.height, table.time_ms)
        .where(table.account == account, table.height.between(1, look.as_of.height))
        .order_by(table.height)
    ).all()
    # Below block 1 nothing is certified: what it did itself stands in no statement.
    before = [each for each in kept if each.height < max(2, first_height)]
    behind = [each for each in kept if each.height > last_height]
    behind = behind or [each for each in kept if each.height == last_height]
    if not before or not behind:
        raise Refused(RejectReason.NOT_FOUND, _kept(kept))
    chosen, inner = [before[-1]], [each for each in kept if before[-1].height < each.height]
    while chosen[-1].height < last_height:
        reached = [each for each in inner if chosen[-1].height < each.height <= behind[0].height]
        within = [each for each in reached if each.time_ms <= chosen[-1].time_ms + PART_MS_MAX]
        if not within:
            raise Refused(
                RejectReason.NOT_FOUND,
                f"No proof was kept within 24 hours after block {chosen[-1].height}.",
            )
        chosen.append(within[-1])
    heights = [each.height for each in chosen]
    rows = look.connection.scalars(
        select(table.data)
        .where(table.account == account, table.height.in_(heights))
        .order_by(table.height)
    )
    return [RECORD.decode_own(zlib.decompress(data or b"")) for data in rows]


def _kept(kept: Sequence[object]) -> str:
    if not kept:
        return "The books have no proofs of this account yet. Have them made: PUT …/proofs with this period."
    first, last = (getattr(kept[at], "height", 0) for at in (0, -1))
    return f"The books have proofs of this account from block {first} to block {last}. Have others made: PUT …/proofs with this period."
