"""Queries for held payments: the review queue, past decisions and the payer's typical activity.

A held payment has the same visibility rules as any other payment. The ledger enforces who may
review it, and the wallet builds the decision.
"""

from collections.abc import Mapping, Sequence
from statistics import median_low
from typing import Any, Final

from sqlalchemy import ColumnElement, and_, func, or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, first_position_in, last_position_in, place_at
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.queries.index_ranges import (
    is_payer_entry,
    of_bank,
    of_entry,
    payment_range,
)
from tallystick.services.books.queries.name_lookup import account_number, parties
from tallystick.services.books.queries.payer_activity import activity_since
from tallystick.services.books.queries.reserved_funds import is_review_case
from tallystick.services.books.queries.row_mapping import payments_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import (
    Case,
    CasePage,
    KnownPayment,
    ReviewDecision,
    TypicalActivity,
)
from tallystick.services.books.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer

CASES_MAX: Final = 200
"""Maximum number of held payments per page."""
USUAL_DAYS: Final = 30
USUAL_PAYMENTS: Final = 200
"""Maximum number of recent payments used to summarize a payer's typical activity."""

_DAY_MS: Final = 86_400_000


def waiting(
    look: ReadSnapshot, viewer: Viewer, limit: int = CASES_MAX, after: Place | None = None
) -> CasePage:
    """Return one page of held payments, oldest first."""
    waits = look.tables.waits.c
    end = last_position_in(look.as_of.height)
    still = and_(waits.position <= end, or_(waits.ended.is_(None), waits.ended > end))
    return _page(look, viewer, still, limit, after, usual=True)


def decided(
    look: ReadSnapshot,
    viewer: Viewer,
    first: int,
    last: int,
    limit: int = CASES_MAX,
    after: Place | None = None,
) -> CasePage:
    """Return one page of the holds that ended in blocks `first` to `last`, oldest hold first."""
    ended = look.tables.waits.c.ended
    end = min(last_position_in(last), last_position_in(look.as_of.height))
    return _page(
        look, viewer, ended.between(first_position_in(first), end), limit, after, usual=False
    )


def count_expiring_holds(look: ReadSnapshot, before_ms: int) -> int:
    """Return the number of held payments, across all banks, that will expire before `before_ms`."""
    waits = look.tables.waits.c
    still = waits.ended.is_(None), waits.until_ms < before_ms, is_review_case(look)
    return look.connection.scalar(select(func.count()).where(*still)) or 0


def case_of(look: ReadSnapshot, viewer: Viewer, digest: bytes) -> Case:
    """Return the review case for the held payment with this digest.

    Raises `Refused(NOT_FOUND)` if no such payment is or was held, or the viewer may not see it.
    """
    named = look.tables.waits.c.digest == digest
    for case in _page(look, viewer, named, 1, None, usual=True).cases:
        return case
    raise Refused(RejectReason.NOT_FOUND, "No held payment with this digest was found.")


def _page(
    look: ReadSnapshot,
    viewer: Viewer,
    wanted: ColumnElement[bool],
    limit: int,
    after: Place | None,
    usual: bool,
) -> CasePage:
    if not 1 <= limit <= CASES_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {CASES_MAX}.")
    position = look.tables.waits.c.position
    visible = select(look.tables.waits).where(wanted, is_review_case(look), _own(look, viewer))
    later = visible if after is None else visible.where(position > after.position)
    rows = look.connection.execute(later.order_by(position).limit(limit + 1)).all()
    has_more, total = len(rows) > limit, len(rows)
    if has_more or after is not None:
        total = look.connection.scalar(visible.with_only_columns(func.count(position))) or 0
    cursor = place_at(rows[limit - 1].position) if has_more else None
    return CasePage(_cases(look, viewer, rows[:limit], usual), total, cursor)


def _cases(
    look: ReadSnapshot, viewer: Viewer, rows: Sequence[Any], usual: bool
) -> tuple[Case, ...]:
    end = last_position_in(look.as_of.height)
    positions = {row.position for row in rows} | {row.ended for row in rows if row.ended}
    legs = legs_at(look, viewer, positions)
    found = {position: each[0] for position, each in legs.items()}
    decisions = _decisions(look, rows)
    is_reviewer = usual and not viewer.is_customer
    open_holds = [row for row in rows if row.ended is None or row.ended > end]
    activity = activity_since(look, open_holds) if is_reviewer else {}
    cases = []
    for row in rows:
        payment = found.get(row.position)
        if payment is None:
            continue
        ended = found.get(row.ended) if row.ended is not None and row.ended <= end else None
        party = payment.payee
        side = viewer.side(
            payment.payer.account,
            payment.payer.participant,
            None if party is None else party.account,
            None if party is None else party.participant,
        )
        decides = PaymentDetail.FINDINGS in VISIBLE_DETAILS[side]
        cases.append(
            Case(
                payment=payment,
                digest=row.digest,
                until_ms=row.until_ms,
                ended=ended,
                decisions=decisions.get(row.digest, ()) if decides else (),
                usual=_typical_activity(look, row) if decides and usual else None,
                since_held=activity.get(row.digest) if decides else None,
                legs=tuple(legs[row.position]) if payment.kind == INSTRUCTION else (),
            )
        )
    return tuple(cases)


def _own(look: ReadSnapshot, viewer: Viewer) -> ColumnElement[bool]:
    """Return a SQL condition that matches the held payments whose payer the viewer may read."""
    payer = look.tables.waits.c.payer
    if viewer.everything:
        return payer == payer
    if viewer.bank is not None:
        return of_bank(look, payer, viewer.bank)
    return payer.in_([account_number(look, account) for account in sorted(viewer.accounts)])


def payments_at(
    look: ReadSnapshot, viewer: Viewer, positions: set[int]
) -> Mapping[int, KnownPayment]:
    """Return the first visible leg of the payment at each of these positions."""
    return {position: legs[0] for position, legs in legs_at(look, viewer, positions).items()}


def legs_at(
    look: ReadSnapshot, viewer: Viewer, positions: set[int]
) -> Mapping[int, Sequence[KnownPayment]]:
    """Return the legs that the viewer may see at each of these positions, in order."""
    if not positions:
        return {}
    statement = payment_range(look, (), ()).found
    payments, found = look.tables.payments.c, dict[int, list[KnownPayment]]()
    there = statement.where(payments.position.in_(sorted(positions))).order_by(payments.leg)
    for each in payments_of(look, viewer, look.connection.execute(there).all()):
        found.setdefault(each.place.position, []).append(each)
    return found


def _decisions(
    look: ReadSnapshot, rows: Sequence[Any]
) -> Mapping[bytes, tuple[ReviewDecision, ...]]:
    """Return the reviewers' decisions on each of these held payments, keyed by digest."""
    places = {at for row in rows for at in (row.first_decision, row.decision) if at is not None}
    if not places:
        return {}
    payments, blocks, end = (
        look.tables.payments.c,
        look.tables.blocks.c,
        last_position_in(look.as_of.height),
    )
    made = {
        row.position: row.payer
        for row in look.connection.execute(
            select(payments.position, payments.payer).where(payments.position.in_(sorted(places)))
        )
        if row.position <= end
    }
    heights = {place_at(position).height for position in made}
    times = dict(
        tuple(row)
        for row in look.connection.execute(
            select(blocks.height, blocks.time_ms).where(blocks.height.in_(sorted(heights)))
        )
    )
    people = parties(look, set(made.values()))
    return {
        row.digest: tuple(
            ReviewDecision(place_at(at), times[place_at(at).height], people[made[at]])
            for at in (row.first_decision, row.decision)
            if at in made
        )
        for row in rows
    }


def _typical_activity(look: ReadSnapshot, row: Any) -> TypicalActivity:
    """Summarize the payer's settled payments in this asset before the held payment."""
    entries, payments = look.tables.entries.c, look.tables.payments.c
    blocks = look.tables.blocks.c
    began_ms = look.connection.scalar(
        select(blocks.time_ms).where(blocks.height == place_at(row.position).height)
    )
    since = (
        select(blocks.height)
        .where(blocks.time_ms >= (began_ms or 0) - USUAL_DAYS * _DAY_MS)
        .order_by(blocks.time_ms)
        .limit(1)
    )
    first = look.connection.scalar(since) or 0
    sent = look.connection.execute(
        select(payments.amount_minor, payments.payee)
        .join_from(look.tables.entries, look.tables.payments, of_entry(look))
        .where(
            entries.account == row.payer,
            entries.asset == row.asset,
            is_payer_entry(look),
            entries.position.between(first_position_in(first), row.position - 1),
            payments.status == int(Status.SETTLED),
        )
        .order_by(entries.position.desc())
        .limit(USUAL_PAYMENTS)
    ).all()
    amounts = [each.amount_minor for each in sent]
    return TypicalActivity(
        payments=len(sent),
        days=USUAL_DAYS,
        largest_minor=max(amounts, default=0),
        typical_minor=median_low(amounts) if amounts else 0,
        to_this_payee=sum(each.payee == row.payee for each in sent),
    )
