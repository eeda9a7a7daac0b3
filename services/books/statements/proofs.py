"""Builds verifiable account statements from stored account proofs and blocks.

Verification of statements and collection of account proofs are in other modules.
"""

import zlib
from collections.abc import Sequence
from typing import Any, Final
from zoneinfo import ZoneInfo

from sqlalchemy import select

from tallystick.network.proofs.receipts import INTERIM_STATUSES, Cause, Receipt, Status
from tallystick.network.proofs.state_records import PROVEN_RECORD, ProvenRecord
from tallystick.network.proofs.statement_file import (
    ProvenStatement,
    build_statement,
    decode_account_contents,
)
from tallystick.network.proofs.statement_verifier import RECORD_INTERVAL_MS_MAX, has_totals_since
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.statements.historical_proofs.jobs import NOT_ON_FEED_MESSAGE
from tallystick.services.books.statements.periods import resolve_statement_period
from tallystick.services.database.blocks.block_ranges import is_following_feed
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import LedgerPosition, decode_position, last_block_position
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.gaps import require_complete_blocks
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.queries.periods import get_block_time_ms, parse_named_period
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.permanent import ACCOUNT_PROOFS
from tallystick.services.database.view_models import Line
from tallystick.services.database.visibility import Viewer

PAYMENTS_MAX: Final = 10_000
"""Maximum number of payments in one statement."""
RECEIPT_BATCH: Final = 50
"""Number of receipts built per read snapshot."""


async def build_proven_statement(
    books: Books, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> ProvenStatement:
    """Build a verifiable statement that covers at least blocks `first_height` to `last_height`.

    It extends from the last stored proof before the range to the first one after it.

    Raises:
        Refused: FORBIDDEN for a customer's token, because receipts contain AML findings; NOT_FOUND
            if proofs are missing; OVERSIZED if there are more than `PAYMENTS_MAX` payments.
    """
    records = await books.run_query(
        _select_account_proofs, viewer, account, first_height, last_height
    )
    begin_height = records[0].block.header.height
    end_height = records[-1].block.header.height
    query: PaymentQuery | None = PaymentQuery(
        after=decode_position(last_block_position(begin_height)),
        before=LedgerPosition(end_height + 1, 0),
        newest_first=False,
        limit=RECEIPT_BATCH,
    )
    receipts: list[Receipt] = []
    while query is not None:
        batch, query = await books.run_query(_read_receipt_page, viewer, account, query)
        receipts += batch
        if len(receipts) > PAYMENTS_MAX:
            raise Refused(
                RejectReason.OVERSIZED,
                f"The period has more than {PAYMENTS_MAX} settled or held payments. Request a "
                "shorter period.",
            )
    return build_statement(account, records, receipts)


def resolve_proof_heights(
    snapshot: ReadSnapshot, period: str, zone: ZoneInfo, account: bytes = b""
) -> tuple[int, int]:
    """Return the first and last block heights needed to prove a completed year, month or day.

    The last block is the first one after the period, because only its timestamp proves that nothing
    is missing at the end. It is omitted if the network was stopped for longer than a statement can
    span. Raises `Refused(BAD_REQUEST)` if the period has not ended or has no blocks.

    One statement proves all of `account`'s assets. If any has a business calendar, the range covers
    each asset's business dates, and also the calendar days once those are over.
    """
    calendar_period = parse_named_period(snapshot, period, zone)
    business_period = resolve_statement_period(snapshot, account, period, zone)
    if not business_period.has_ended:
        raise bad_request_error(f"The period {period} has not ended yet.")
    first_height = min(business_period.first_height, calendar_period.first_height)
    last_height = business_period.last_height
    has_calendar_period_ended = calendar_period.end_ms <= snapshot.as_of.time_ms
    if has_calendar_period_ended:
        last_height = max(last_height, calendar_period.last_height)
    if last_height < first_height:
        raise bad_request_error(f"The network produced no blocks in {period}.")
    if not has_calendar_period_ended or last_height > calendar_period.last_height:
        # The last block is already at or after the close.
        return first_height, last_height
    next_block_ms = get_block_time_ms(snapshot, last_height + 1)
    gap_ms = next_block_ms - get_block_time_ms(snapshot, last_height)
    if gap_ms <= RECORD_INTERVAL_MS_MAX:
        return first_height, last_height + 1
    return first_height, last_height


def has_proofs(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> bool:
    """Return whether the stored proofs cover these blocks.

    Raises `Refused` if the viewer may not request such a statement.
    """
    try:
        _select_account_proofs(snapshot, viewer, account, first_height, last_height)
    except Refused as error:
        if error.reason is RejectReason.NOT_FOUND:
            return False
        raise
    return True


def _read_receipt_page(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, query: PaymentQuery
) -> tuple[list[Receipt], PaymentQuery | None]:
    page = history(snapshot, viewer, account, query)
    builder = ReceiptBuilder(snapshot.connection)
    positions = dict.fromkeys(line.place for line in page.lines if _belongs_in_statement(line))
    return [builder.build_receipt(position) for position in positions], query.next(page)


def _belongs_in_statement(line: Line) -> bool:
    """Return whether a payment belongs in the statement: it moved the account's funds, became
    pending or stopped being pending. These are the outcomes for which `compute_account_postings`
    has a result.
    """
    return line.status in {Status.SETTLED, *INTERIM_STATUSES} or line.cause != Cause.TRANSACTION


def _select_account_proofs(
    snapshot: ReadSnapshot, viewer: Viewer, account: bytes, first_height: int, last_height: int
) -> list[ProvenRecord]:
    """Return the fewest stored proofs of the account's state that cover a range of blocks."""
    require_readable_account(snapshot, viewer, account)
    if viewer.is_customer:
        raise Refused(
            RejectReason.FORBIDDEN,
            "Only your bank can generate statements with proofs. Request one from your bank.",
        )
    if not 1 <= first_height <= last_height:
        raise bad_request_error(
            "Invalid block range: the first block must be at least 1 and not after the last block."
        )
    require_complete_blocks(snapshot, account, first_height, last_height)
    columns = ACCOUNT_PROOFS.c
    stored_proofs = snapshot.connection.execute(
        select(columns.height, columns.time_ms)
        .where(columns.account == account, columns.height.between(1, snapshot.as_of.height))
        .order_by(columns.height)
    ).all()
    # Nothing before block 1 is certified, so block 1's own payments appear in no statement.
    earlier_proofs = [proof for proof in stored_proofs if proof.height < max(2, first_height)]
    later_proofs = [proof for proof in stored_proofs if proof.height > last_height]
    if not later_proofs:
        later_proofs = [proof for proof in stored_proofs if proof.height == last_height]
    if not earlier_proofs or not later_proofs:
        raise Refused(RejectReason.NOT_FOUND, _missing_proofs_message(snapshot, stored_proofs))
    opening_proof = earlier_proofs[-1]
    closing_proof = later_proofs[0]
    require_complete_blocks(snapshot, account, opening_proof.height + 1, closing_proof.height - 1)
    selected_proofs = [opening_proof]
    candidates = [proof for proof in stored_proofs if opening_proof.height < proof.height]
    while selected_proofs[-1].height < last_height:
        previous_proof = selected_proofs[-1]
        reachable_proofs = [
            proof
            for proof in candidates
            if previous_proof.height < proof.height <= closing_proof.height
            and proof.time_ms <= previous_proof.time_ms + RECORD_INTERVAL_MS_MAX
        ]
        if not reachable_proofs:
            next_proof = next(proof for proof in candidates if proof.height > previous_proof.height)
            _require_gap_covered(snapshot, account, previous_proof.height, next_proof.height)
            reachable_proofs = [next_proof]
        selected_proofs.append(reachable_proofs[-1])
    return _load_records(snapshot, account, [proof.height for proof in selected_proofs])


def _load_records(
    snapshot: ReadSnapshot, account: bytes, heights: Sequence[int]
) -> list[ProvenRecord]:
    columns = ACCOUNT_PROOFS.c
    rows = snapshot.connection.scalars(
        select(columns.data)
        .where(columns.account == account, columns.height.in_(heights))
        .order_by(columns.height)
    )
    return [PROVEN_RECORD.decode_trusted(zlib.decompress(data or b"")) for data in rows]


def _require_gap_covered(
    snapshot: ReadSnapshot, account: bytes, height_before: int, height_after: int
) -> None:
    """Raise `Refused(NOT_FOUND)` unless the first proof after an outage has the gap's totals."""
    (record,) = _load_records(snapshot, account, [height_after])
    if has_totals_since(
        decode_account_contents(record.value), get_block_time_ms(snapshot, height_before)
    ):
        return
    message = (
        "The statement cannot be proven: no proof of the account's balance was stored within 24 "
        f"hours after block {height_before}, and the account went on paying."
    )
    if is_following_feed(snapshot.connection):
        message += " Ask the regulator or an operator for a statement from full books."
    raise Refused(RejectReason.NOT_FOUND, message)


def _missing_proofs_message(snapshot: ReadSnapshot, stored_proofs: Sequence[Any]) -> str:
    if is_following_feed(snapshot.connection):
        return f"This period has no proofs: {NOT_ON_FEED_MESSAGE}."
    if not stored_proofs:
        return (
            "No proofs are stored for this account yet. To generate them, call PUT …/proofs with "
            "this period, once it has ended."
        )
    first_height, last_height = stored_proofs[0].height, stored_proofs[-1].height
    return (
        f"Proofs for this account are stored only from block {first_height} to block {last_height}. To generate "
        "more, call PUT …/proofs with this period, once it has ended."
    )
