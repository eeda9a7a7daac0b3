"""Queries for held payments: the review queue, past decisions and the payer's typical activity.

A held payment has the same visibility rules as any other payment. The ledger enforces who may
review it, and the wallet builds the decision.
"""

from collections.abc import Mapping, Sequence
from statistics import median_low
from typing import Any, Final

from sqlalchemy import ColumnElement, and_, func, or_, select

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.compliance.holds.payer_activity import summarize_activity_since_holds
from tallystick.services.books.database.cursor import (
    LedgerPosition,
    decode_position,
    first_block_position,
    last_block_position,
)
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import (
    Case,
    CasePage,
    IndexedPayment,
    ReviewDecision,
    TypicalActivity,
)
from tallystick.services.books.database.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer
from tallystick.services.books.index.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.queries.index_ranges import (
    bank_condition,
    entry_join_condition,
    payer_entry_condition,
    payment_index_range,
)
from tallystick.services.books.queries.name_lookup import lookup_account_number, parties_by_number
from tallystick.services.books.queries.payee_names import attach_payee_names
from tallystick.services.books.queries.reserved_funds import review_case_condition
from tallystick.services.books.queries.row_mapping import build_payments

CASES_MAX: Final = 200
"""Maximum number of held payments per page."""
TYPICAL_ACTIVITY_DAYS: Final = 30
TYPICAL_PAYMENTS_MAX: Final = 200
"""Maximum number of recent payments used to summarize a payer's typical activity."""


def query_held_payments(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    limit: int = CASES_MAX,
    after: LedgerPosition | None = None,
) -> CasePage:
    """Return one page of held payments, oldest first."""
    waits = snapshot.tables.waits.c
    end = last_block_position(snapshot.as_of.height)
    is_still_held = and_(waits.position <= end, or_(waits.ended.is_(None), waits.ended > end))
    return _read_hold_page(snapshot, viewer, is_still_held, limit, after, with_activity=True)


def list_ended_holds(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    first_height: int,
    last_height: int,
    limit: int = CASES_MAX,
    after: LedgerPosition | None = None,
) -> CasePage:
    """Return one page of the holds that ended in an inclusive block range, oldest hold first."""
    end_position = min(last_block_position(last_height), last_block_position(snapshot.as_of.height))
    ended_in_range = snapshot.tables.waits.c.ended.between(
        first_block_position(first_height), end_position
    )
    return _read_hold_page(snapshot, viewer, ended_in_range, limit, after, with_activity=False)


def count_expiring_holds(snapshot: ReadSnapshot, before_ms: int) -> int:
    """Return the number of held payments, across all banks, that will expire before `before_ms`."""
    waits = snapshot.tables.waits.c
    conditions = waits.ended.is_(None), waits.until_ms < before_ms, review_case_condition(snapshot)
    return snapshot.connection.scalar(select(func.count()).where(*conditions)) or 0


def require_held_payment(snapshot: ReadSnapshot, viewer: Viewer, digest: bytes) -> Case:
    """Return the review case for the held payment with this digest.

    Raises `Refused(NOT_FOUND)` if no such payment is or was held, or the viewer may not see it.
    """
    condition = snapshot.tables.waits.c.digest == digest
    for case in _read_hold_page(snapshot, viewer, condition, 1, None, with_activity=True).cases:
        return case
    raise Refused(RejectReason.NOT_FOUND, "No held payment with this digest was found.")


def _read_hold_page(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    condition: ColumnElement[bool],
    limit: int,
    after: LedgerPosition | None,
    with_activity: bool,
) -> CasePage:
    if not 1 <= limit <= CASES_MAX:
        raise bad_request_error(f"limit must be between 1 and {CASES_MAX}.")
    position = snapshot.tables.waits.c.position
    holds_query = select(snapshot.tables.waits).where(
        condition, review_case_condition(snapshot), _visible_holds_condition(snapshot, viewer)
    )
    page_query = holds_query if after is None else holds_query.where(position > after.position)
    rows = snapshot.connection.execute(page_query.order_by(position).limit(limit + 1)).all()
    has_more = len(rows) > limit
    total = len(rows)
    if has_more or after is not None:
        total = snapshot.connection.scalar(holds_query.with_only_columns(func.count(position))) or 0
    cursor = decode_position(rows[limit - 1].position) if has_more else None
    cases = _build_review_cases(snapshot, viewer, rows[:limit], with_activity)
    return CasePage(cases, total, cursor)


def _build_review_cases(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[Any], with_activity: bool
) -> tuple[Case, ...]:
    """Convert rows of held payments into review cases, with the details that the viewer may see."""
    end_position = last_block_position(snapshot.as_of.height)
    positions = {row.position for row in rows} | {row.ended for row in rows if row.ended}
    legs = load_legs_at(snapshot, viewer, positions)
    payments = {position: position_legs[0] for position, position_legs in legs.items()}
    decisions = load_review_decisions(snapshot, viewer, rows)
    is_reviewer = with_activity and not viewer.is_customer
    open_holds = [row for row in rows if row.ended is None or row.ended > end_position]
    activity = summarize_activity_since_holds(snapshot, open_holds) if is_reviewer else {}
    cases = []
    for row in rows:
        payment = payments.get(row.position)
        if payment is None:
            continue
        has_ended = row.ended is not None and row.ended <= end_position
        payee = payment.payee
        side = viewer.get_payment_relationship(
            payment.payer.account,
            payment.payer.participant,
            None if payee is None else payee.account,
            None if payee is None else payee.participant,
        )
        can_review = PaymentDetail.FINDINGS in VISIBLE_DETAILS[side]
        typical_activity = None
        if can_review and with_activity:
            typical_activity = _summarize_typical_activity(snapshot, row)
        cases.append(
            Case(
                payment=payment,
                digest=row.digest,
                until_ms=row.until_ms,
                ended=payments.get(row.ended) if has_ended else None,
                decisions=decisions.get(row.digest, ()) if can_review else (),
                usual=typical_activity,
                since_held=activity.get(row.digest) if can_review else None,
                legs=tuple(legs[row.position]) if payment.kind == INSTRUCTION else (),
            )
        )
    return tuple(cases)


def _visible_holds_condition(snapshot: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    """Return a SQL condition that matches the held payments whose payer the viewer may read."""
    payer = snapshot.tables.waits.c.payer
    if viewer.everything:
        return payer == payer
    if viewer.bank is not None:
        return bank_condition(snapshot, payer, viewer.bank)
    return payer.in_(
        [lookup_account_number(snapshot, account) for account in sorted(viewer.accounts)]
    )


def load_payments_at(
    snapshot: ReadSnapshot, viewer: Viewer, positions: set[int]
) -> Mapping[int, IndexedPayment]:
    """Return the first visible leg of the payment at each of these positions."""
    return {
        position: legs[0] for position, legs in load_legs_at(snapshot, viewer, positions).items()
    }


def load_legs_at(
    snapshot: ReadSnapshot, viewer: Viewer, positions: set[int]
) -> Mapping[int, Sequence[IndexedPayment]]:
    """Return the legs that the viewer may see at each of these positions, in order."""
    if not positions:
        return {}
    statement = payment_index_range(snapshot, (), ()).statement
    payments = snapshot.tables.payments.c
    legs = dict[int, list[IndexedPayment]]()
    query = statement.where(payments.position.in_(sorted(positions))).order_by(payments.leg)
    for leg in build_payments(snapshot, viewer, snapshot.connection.execute(query).all()):
        legs.setdefault(leg.place.position, []).append(leg)
    return legs


def load_review_decisions(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[Any]
) -> Mapping[bytes, tuple[ReviewDecision, ...]]:
    """Return the reviewers' decisions on each of these rows of `waits`, keyed by digest."""
    positions = {
        decision_position
        for row in rows
        for decision_position in (row.first_decision, row.decision)
        if decision_position is not None
    }
    if not positions:
        return {}
    payments = snapshot.tables.payments.c
    blocks = snapshot.tables.blocks.c
    end_position = last_block_position(snapshot.as_of.height)
    reviewer_rows = snapshot.connection.execute(
        select(payments.position, payments.payer).where(payments.position.in_(sorted(positions)))
    )
    reviewers = {row.position: row.payer for row in reviewer_rows if row.position <= end_position}
    heights = {decode_position(position).height for position in reviewers}
    block_rows = snapshot.connection.execute(
        select(blocks.height, blocks.time_ms).where(blocks.height.in_(sorted(heights)))
    )
    block_times = {row.height: row.time_ms for row in block_rows}
    parties = attach_payee_names(snapshot, viewer, parties_by_number(snapshot, reviewers.values()))
    return {
        row.digest: tuple(
            ReviewDecision(
                decode_position(decision_position),
                block_times[decode_position(decision_position).height],
                parties[reviewers[decision_position]],
            )
            for decision_position in (row.first_decision, row.decision)
            if decision_position in reviewers
        )
        for row in rows
    }


def _summarize_typical_activity(snapshot: ReadSnapshot, hold: Any) -> TypicalActivity:
    """Summarize the payer's settled payments in this asset before the held payment."""
    entries = snapshot.tables.entries.c
    payments = snapshot.tables.payments.c
    blocks = snapshot.tables.blocks.c
    held_at_ms = snapshot.connection.scalar(
        select(blocks.time_ms).where(blocks.height == decode_position(hold.position).height)
    )
    first_block_query = (
        select(blocks.height)
        .where(blocks.time_ms >= (held_at_ms or 0) - TYPICAL_ACTIVITY_DAYS * DAY_MS)
        .order_by(blocks.time_ms)
        .limit(1)
    )
    first_height = snapshot.connection.scalar(first_block_query) or 0
    sent_payments = snapshot.connection.execute(
        select(payments.amount_minor, payments.payee)
        .join_from(
            snapshot.tables.entries, snapshot.tables.payments, entry_join_condition(snapshot)
        )
        .where(
            entries.account == hold.payer,
            entries.asset == hold.asset,
            payer_entry_condition(snapshot),
            entries.position.between(first_block_position(first_height), hold.position - 1),
            payments.status == int(Status.SETTLED),
        )
        .order_by(entries.position.desc())
        .limit(TYPICAL_PAYMENTS_MAX)
    ).all()
    amounts = [payment.amount_minor for payment in sent_payments]
    return TypicalActivity(
        payments=len(sent_payments),
        days=TYPICAL_ACTIVITY_DAYS,
        largest_minor=max(amounts, default=0),
        typical_minor=median_low(amounts) if amounts else 0,
        to_this_payee=sum(payment.payee == hold.payee for payment in sent_payments),
    )
