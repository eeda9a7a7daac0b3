"""Queries for fraud alerts, their dispositions and the health of the fraud service.

The visibility rules (`VISIBLE_DETAILS`) decide who may see an alert. An alert is never a field of a
payment, so it cannot appear in a stream, webhook, export or cache. The fraud service computes the
scores and fills these tables.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
from sqlalchemy import ColumnElement, Connection, and_, func, or_, select, true

from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, first_position_in, last_position_in, place_at
from tallystick.services.books.fraud_views import FraudAlertView, FraudServiceStatus, Verdict
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.holds import payments_at
from tallystick.services.books.queries.name_lookup import account_number
from tallystick.services.books.queries.payments import payment
from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.queries.row_mapping import AnyRow
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.fraud_dispositions import has_fraud_tables, institution_of
from tallystick.services.books.store.fraud_tables import (
    HEALTH,
    HEALTH_REPORT_INTERVAL_S,
    NOTICES,
    VERDICT_HISTORY,
    VERDICTS,
    Health,
    Reason,
)
from tallystick.services.books.view_models import KnownPayment, Page
from tallystick.services.books.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer
from tallystick.services.personal_data.authors import reveal

REASONS_MAX: Final = 5
EARLIER_VERDICTS_MAX: Final = 100
"""Maximum number of superseded dispositions shown per alert and institution. All remain stored."""
SEARCHED_MAX: Final = 10_000
"""Maximum number of high-score alerts scanned per request before a cursor is returned."""
SILENT_MS: Final = 6 * HEALTH_REPORT_INTERVAL_S * 1000
"""Time without a health report after which the fraud service counts as unresponsive.

It is long enough to cover a restart and small clock differences.
"""
BEHIND_MS: Final = 60_000
"""Scoring lag, in block time, above which the fraud service counts as behind."""
OF_ANOTHER_BANK: Final = "a factor related to the payee, who is at another bank"
"""Replaces every reason that would reveal the activity of another bank's customer."""

_REASONS: Final = msgspec.json.Decoder(tuple[Reason, ...])


@dataclass(frozen=True, slots=True)
class FraudAlertQuery:
    """Filters and paging for high-score fraud alerts, newest first. A filter that is None matches
    all.
    """

    from_ms: int | None = None
    to_ms: int | None = None
    """Exclusive upper bound on the payment's time."""
    judged: bool | None = None
    """Whether the viewer's own institution has recorded a disposition.

    A bank's disposition does not remove an alert from the supervisor's queue.
    """
    judged_before_ms: int | None = None
    """The `judged` filter ignores dispositions recorded at or after this time."""
    before: Place | None = None
    limit: int = 50


def notices(look: ReadSnapshot, viewer: Viewer, wanted: FraudAlertQuery) -> Page[FraudAlertView]:
    """Return one page of the high-score fraud alerts that the viewer may see."""
    if not 1 <= wanted.limit <= LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {LIMIT_MAX}.")
    if not _has_any(look, viewer):
        return Page((), look.as_of, None)
    position, (first, last) = NOTICES.c.position, _span(look, wanted)
    high = select(NOTICES).where(*_high(viewer)).order_by(position.desc())
    edge = high.with_only_columns(position).where(position.between(first, last))
    beyond = look.connection.scalar(edge.offset(SEARCHED_MAX).limit(1))
    first = first if beyond is None else beyond + 1
    asked = high.where(position.between(first, last), _fits(viewer, wanted))
    rows = look.connection.execute(asked.limit(wanted.limit + 1)).all()
    found = tuple(_shown(look, viewer, rows[: wanted.limit]))
    if len(rows) > wanted.limit:
        return Page(found, look.as_of, place_at(rows[wanted.limit - 1].position))
    reached = None if beyond is None else place_at(first)
    return Page(found, look.as_of, reached, reached)


def alerts_reviewed_between(
    look: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int, limit: int
) -> tuple[FraudAlertView, ...]:
    """Return the alerts for which the viewer's institution recorded a disposition in a period.

    The payments may be from any day. The most recent disposition comes first.
    """
    if not _has_any(look, viewer):
        return ()
    said = VERDICTS.c
    rows = look.connection.execute(
        select(NOTICES)
        .join_from(VERDICTS, NOTICES, NOTICES.c.position == said.position)
        .where(said.house == institution_of(viewer), said.said_ms.between(from_ms, to_ms - 1))
        .order_by(said.said_ms.desc())
        .limit(limit)
    ).all()
    return tuple(_shown(look, viewer, rows))


def fraud_alerts_at(
    look: ReadSnapshot, viewer: Viewer, places: Iterable[Place]
) -> Mapping[Place, FraudAlertView]:
    """Return the fraud alerts, of any score, that the viewer may see for the payments at these
    positions.
    """
    positions = sorted({place.position for place in places})
    if not positions or not _has_any(look, viewer):
        return {}
    rows = look.connection.execute(select(NOTICES).where(NOTICES.c.position.in_(positions))).all()
    return {each.payment.place: each for each in _shown(look, viewer, rows)}


def fraud_alert_for(look: ReadSnapshot, viewer: Viewer, of: KnownPayment) -> FraudAlertView | None:
    """Return a payment's fraud alert, or None if it has none that the viewer may see.

    For a held payment, `of` may also be its final outcome.
    """
    places = [of.place]
    if of.cause != Cause.TRANSACTION:
        waits = look.tables.waits.c
        began = look.connection.scalar(
            select(waits.position)
            .where(
                waits.payer == account_number(look, of.payer.account),
                waits.position < of.place.position,
                waits.ended == of.place.position,
            )
            .order_by(waits.position.desc())
            .limit(1)
        )
        places += [] if began is None else [place_at(began)]
    found = fraud_alerts_at(look, viewer, places)
    return found[min(found)] if found else None


def require_fraud_alert(look: ReadSnapshot, viewer: Viewer, place: Place) -> FraudAlertView:
    """Return the fraud alert for the payment at a position.

    Raises `Refused(NOT_FOUND)` if there is none or the viewer may not see it. The two cases are
    deliberately indistinguishable.
    """
    found = fraud_alert_for(look, viewer, payment(look, viewer, place))
    if found is None:
        raise Refused(RejectReason.NOT_FOUND, "No fraud alert was found for this payment.")
    return found


def last_health_report(connection: Connection) -> tuple[Health, int] | None:
    """Return the fraud service's latest health report and its time, or None if it has never run."""
    row = connection.execute(select(HEALTH)).first() if has_fraud_tables(connection) else None
    return None if row is None else (msgspec.json.decode(row.health, type=Health), row.told_ms)


def scoring(look: ReadSnapshot, viewer: Viewer, now_ms: int) -> FraudServiceStatus | None:
    """Return the current status of the fraud service, or None if it never ran or the viewer is a
    customer.
    """
    told = last_health_report(look.connection) if _has_any(look, viewer) else None
    if told is None:
        return None
    health, told_ms = told
    scored_ms = time_of(look, min(health.height, look.as_of.height))
    return FraudServiceStatus(
        health,
        told_ms,
        scored_ms,
        is_silent=now_ms - told_ms > SILENT_MS,
        is_behind=look.as_of.time_ms - scored_ms > BEHIND_MS,
    )


def _has_any(look: ReadSnapshot, viewer: Viewer) -> bool:
    """Return whether the fraud tables exist and the viewer is a bank or a supervisor."""
    return institution_of(viewer) is not None and has_fraud_tables(look.connection)


def _span(look: ReadSnapshot, wanted: FraudAlertQuery) -> tuple[int, int]:
    """Return the first and last ledger positions that the query can match."""
    first = (
        0 if wanted.from_ms is None else first_position_in(height_at(look, wanted.from_ms - 1) + 1)
    )
    ends = [last_position_in(look.as_of.height)]
    if wanted.to_ms is not None:
        ends.append(last_position_in(height_at(look, wanted.to_ms - 1)))
    if wanted.before is not None:
        ends.append(wanted.before.position - 1)
    return first, min(ends)


def _high(viewer: Viewer) -> list[ColumnElement[bool]]:
    high = NOTICES.c.is_high == true()
    return [high] if viewer.everything else [high, NOTICES.c.bank == viewer.bank]


def _fits(viewer: Viewer, wanted: FraudAlertQuery) -> ColumnElement[bool]:
    if wanted.judged is None:
        return true()
    judged = []
    for said in (VERDICTS.c, VERDICT_HISTORY.c):
        own = and_(said.position == NOTICES.c.position, said.house == institution_of(viewer))
        if wanted.judged_before_ms is not None:
            own = and_(own, said.said_ms < wanted.judged_before_ms)
        judged.append(select(said.position).where(own).exists())
    return or_(*judged) if wanted.judged else ~or_(*judged)


def _shown(look: ReadSnapshot, viewer: Viewer, rows: Sequence[AnyRow]) -> Iterable[FraudAlertView]:
    """Convert database rows to fraud alerts, skipping those that the caller may not see.

    Visibility is derived from the payment, not from the row's `bank` column.
    """
    positions = {
        row.position for row in rows if row.position <= last_position_in(look.as_of.height)
    }
    found = payments_at(look, viewer, positions)
    ends = {
        at: each.waited.ended.position
        for at, each in found.items()
        if each.waited is not None and each.waited.ended is not None
    }
    ended, said = payments_at(look, viewer, set(ends.values())), _verdicts(look, positions)
    earlier = _earlier_verdicts(look, {position for position, _ in said})
    for row in rows:
        of = found.get(row.position)
        if of is None or not _may_see(viewer, of):
            continue
        bank = of.payer.participant
        own, banks = (row.position, institution_of(viewer)), (row.position, bank)
        yield FraudAlertView(
            payment=of,
            ended=ended.get(ends.get(row.position, -1)),
            score=row.score,
            is_high=row.is_high,
            model=row.model,
            reasons=_reasons(viewer, of, _REASONS.decode(row.reasons)),
            verdict=said.get(own),
            bank_verdict=said.get(banks) if viewer.everything else None,
            earlier_verdicts=tuple(earlier.get(own, ())),
            earlier_bank_verdicts=tuple(earlier.get(banks, ())) if viewer.everything else (),
        )


def _may_see(viewer: Viewer, of: KnownPayment) -> bool:
    payee = (None, None) if of.payee is None else (of.payee.account, of.payee.participant)
    return (
        PaymentDetail.NOTICE
        in VISIBLE_DETAILS[viewer.side(of.payer.account, of.payer.participant, *payee)]
    )


def _reasons(viewer: Viewer, of: KnownPayment, reasons: Iterable[Reason]) -> tuple[str, ...]:
    """Return the reasons for a score as text, hiding details about another bank's payee.

    All such reasons collapse into one generic reason, in the position of the first.
    """
    is_own = of.payee is not None and viewer.owns(of.payee.account, of.payee.participant)
    texts = (OF_ANOTHER_BANK if each.is_of_payee and not is_own else each.text for each in reasons)
    return tuple(dict.fromkeys(texts))[:REASONS_MAX]


def _earlier_verdicts(
    look: ReadSnapshot, positions: set[int]
) -> Mapping[tuple[int, int | None], Sequence[Verdict]]:
    """Return the superseded dispositions by (position, institution), newest first."""
    if not positions:
        return {}
    rows = VERDICT_HISTORY.c
    group, newest_first = (rows.position, rows.house), rows.number.desc()
    age = func.row_number().over(partition_by=group, order_by=newest_first).label("age")
    ranked = select(VERDICT_HISTORY, age).where(rows.position.in_(sorted(positions))).subquery()
    newest = select(ranked).where(ranked.c.age <= EARLIER_VERDICTS_MAX).order_by(ranked.c.age)
    found: dict[tuple[int, int | None], list[Verdict]] = {}
    replaced = look.connection.execute(newest).all()
    name = reveal(look.vault, (row.author for row in replaced))
    for row in replaced:
        verdict = Verdict(row.is_fraud, name[row.author], row.said_ms)
        found.setdefault((row.position, row.house), []).append(verdict)
    return found


def _verdicts(look: ReadSnapshot, positions: set[int]) -> Mapping[tuple[int, int | None], Verdict]:
    """Return the current dispositions, keyed by (position, institution)."""
    if not positions:
        return {}
    asked = select(VERDICTS).where(VERDICTS.c.position.in_(sorted(positions)))
    rows = look.connection.execute(asked).all()
    name = reveal(look.vault, (row.author for row in rows))
    return {
        (row.position, row.house): Verdict(row.is_fraud, name[row.author], row.said_ms)
        for row in rows
    }
