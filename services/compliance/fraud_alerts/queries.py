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
from tallystick.services.compliance.fraud_alerts.views import (
    FraudAlertView,
    FraudServiceStatus,
    Verdict,
)
from tallystick.services.compliance.holds import load_final_outcomes, load_payments_at
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.queries.filters import check_page_size
from tallystick.services.database.queries.name_lookup import lookup_account_number
from tallystick.services.database.queries.payments import get_payment
from tallystick.services.database.queries.periods import (
    find_first_position_from,
    find_last_position_before,
    get_block_time_ms,
)
from tallystick.services.database.queries.row_mapping import AnyRow, get_visible_details
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.fraud_dispositions import (
    has_fraud_tables,
    viewer_institution,
)
from tallystick.services.database.tables.fraud import (
    HEALTH,
    HEALTH_REPORT_INTERVAL_S,
    NOTICES,
    VERDICT_HISTORY,
    VERDICTS,
    Health,
    Reason,
)
from tallystick.services.database.view_models import IndexedPayment, Page
from tallystick.services.database.visibility import PaymentDetail, Viewer
from tallystick.services.personal_data.authors import resolve_pseudonyms

REASONS_MAX: Final = 5
EARLIER_VERDICTS_MAX: Final = 100
"""Maximum number of superseded dispositions shown per alert and institution. All remain stored."""
SCANNED_ALERTS_MAX: Final = 10_000
"""Maximum number of high-score alerts scanned per request before a cursor is returned."""
UNRESPONSIVE_AFTER_MS: Final = 6 * HEALTH_REPORT_INTERVAL_S * 1000
"""Time without a health report after which the fraud service counts as unresponsive.

It is long enough to cover a restart and small clock differences.
"""
BEHIND_AFTER_MS: Final = 60_000
"""Scoring lag, in block time, above which the fraud service counts as behind."""
REDACTED_REASON: Final = "a factor related to the payee, who is at another bank"
"""Replaces every reason that would reveal the activity of another bank's customer."""

_REASONS_DECODER: Final = msgspec.json.Decoder(tuple[Reason, ...])


@dataclass(frozen=True, slots=True)
class FraudAlertQuery:
    """Filters and paging for high-score fraud alerts, newest first. A filter that is None matches
    all.
    """

    from_ms: int | None = None
    to_ms: int | None = None
    """Exclusive upper bound on the payment's time."""
    reviewed: bool | None = None
    """Whether the viewer's own institution has recorded a disposition.

    A bank's disposition does not remove an alert from the supervisor's queue.
    """
    reviewed_before_ms: int | None = None
    """The `reviewed` filter ignores dispositions recorded at or after this time."""
    before: LedgerPosition | None = None
    limit: int = 50


def query_fraud_alerts(
    snapshot: ReadSnapshot, viewer: Viewer, alert_query: FraudAlertQuery
) -> Page[FraudAlertView]:
    """Return one page of the high-score fraud alerts that the viewer may see."""
    check_page_size(alert_query.limit)
    if not _can_read_fraud_alerts(snapshot, viewer):
        return Page((), snapshot.as_of, None)
    position = NOTICES.c.position
    min_position, max_position = _find_position_range(snapshot, alert_query)
    high_scores = select(NOTICES).where(*_high_score_conditions(viewer)).order_by(position.desc())
    positions_in_range = high_scores.with_only_columns(position).where(
        position.between(min_position, max_position)
    )
    first_unscanned = snapshot.connection.scalar(
        positions_in_range.offset(SCANNED_ALERTS_MAX).limit(1)
    )
    if first_unscanned is not None:
        min_position = first_unscanned + 1
    statement = high_scores.where(
        position.between(min_position, max_position), _reviewed_condition(viewer, alert_query)
    )
    rows = snapshot.connection.execute(statement.limit(alert_query.limit + 1)).all()
    alerts = tuple(_iter_alert_views(snapshot, viewer, rows[: alert_query.limit]))
    if len(rows) > alert_query.limit:
        return Page(alerts, snapshot.as_of, decode_position(rows[alert_query.limit - 1].position))
    scan_cursor = None if first_unscanned is None else decode_position(min_position)
    return Page(alerts, snapshot.as_of, scan_cursor, scan_cursor)


def list_alerts_reviewed_between(
    snapshot: ReadSnapshot, viewer: Viewer, from_ms: int, to_ms: int, limit: int
) -> tuple[FraudAlertView, ...]:
    """Return the alerts for which the viewer's institution recorded a disposition in a period.

    The payments may be from any day. The most recent disposition comes first.
    """
    if not _can_read_fraud_alerts(snapshot, viewer):
        return ()
    dispositions = VERDICTS.c
    rows = snapshot.connection.execute(
        select(NOTICES)
        .join_from(VERDICTS, NOTICES, NOTICES.c.position == dispositions.position)
        .where(
            dispositions.house == viewer_institution(viewer),
            dispositions.said_ms.between(from_ms, to_ms - 1),
        )
        .order_by(dispositions.said_ms.desc())
        .limit(limit)
    ).all()
    return tuple(_iter_alert_views(snapshot, viewer, rows))


def load_fraud_alerts_at(
    snapshot: ReadSnapshot, viewer: Viewer, places: Iterable[LedgerPosition]
) -> Mapping[LedgerPosition, FraudAlertView]:
    """Return the fraud alerts, of any score, that the viewer may see for the payments at these
    positions.
    """
    positions = sorted({place.position for place in places})
    if not positions or not _can_read_fraud_alerts(snapshot, viewer):
        return {}
    rows = snapshot.connection.execute(
        select(NOTICES).where(NOTICES.c.position.in_(positions))
    ).all()
    return {alert.payment.place: alert for alert in _iter_alert_views(snapshot, viewer, rows)}


def find_fraud_alert(
    snapshot: ReadSnapshot, viewer: Viewer, payment: IndexedPayment
) -> FraudAlertView | None:
    """Return a payment's fraud alert, or None if it has none that the viewer may see.

    For a held payment, `payment` may also be its final outcome.
    """
    positions = [payment.place]
    if payment.cause != Cause.TRANSACTION:
        waits = snapshot.tables.waits.c
        hold_position = snapshot.connection.scalar(
            select(waits.position)
            .where(
                waits.payer == lookup_account_number(snapshot, payment.payer.account),
                waits.position < payment.place.position,
                waits.ended == payment.place.position,
            )
            .order_by(waits.position.desc())
            .limit(1)
        )
        if hold_position is not None:
            positions.append(decode_position(hold_position))
    alerts = load_fraud_alerts_at(snapshot, viewer, positions)
    return alerts[min(alerts)] if alerts else None


def require_fraud_alert(
    snapshot: ReadSnapshot, viewer: Viewer, place: LedgerPosition
) -> FraudAlertView:
    """Return the fraud alert for the payment at a position.

    Raises `Refused(NOT_FOUND)` if there is none or the viewer may not see it. The two cases are
    deliberately indistinguishable.
    """
    alert = find_fraud_alert(snapshot, viewer, get_payment(snapshot, viewer, place))
    if alert is None:
        raise Refused(RejectReason.NOT_FOUND, "No fraud alert was found for this payment.")
    return alert


def read_last_health_report(connection: Connection) -> tuple[Health, int] | None:
    """Return the fraud service's latest health report and its time, or None if it has never run."""
    row = connection.execute(select(HEALTH)).first() if has_fraud_tables(connection) else None
    return None if row is None else (msgspec.json.decode(row.health, type=Health), row.told_ms)


def get_fraud_service_status(
    snapshot: ReadSnapshot, viewer: Viewer, now_ms: int
) -> FraudServiceStatus | None:
    """Return the current status of the fraud service, or None if it never ran or the viewer is a
    customer.
    """
    if not _can_read_fraud_alerts(snapshot, viewer):
        return None
    report = read_last_health_report(snapshot.connection)
    if report is None:
        return None
    health, reported_ms = report
    scored_ms = get_block_time_ms(snapshot, min(health.height, snapshot.as_of.height))
    return FraudServiceStatus(
        health,
        reported_ms,
        scored_ms,
        is_silent=now_ms - reported_ms > UNRESPONSIVE_AFTER_MS,
        is_behind=snapshot.as_of.time_ms - scored_ms > BEHIND_AFTER_MS,
    )


def _can_read_fraud_alerts(snapshot: ReadSnapshot, viewer: Viewer) -> bool:
    """Return whether the fraud tables exist and the viewer is a bank or a supervisor."""
    return viewer_institution(viewer) is not None and has_fraud_tables(snapshot.connection)


def _find_position_range(snapshot: ReadSnapshot, query: FraudAlertQuery) -> tuple[int, int]:
    """Return the first and last ledger positions that the query can match."""
    first = 0 if query.from_ms is None else find_first_position_from(snapshot, query.from_ms)
    last = snapshot.last_position
    if query.to_ms is not None:
        last = min(last, find_last_position_before(snapshot, query.to_ms))
    if query.before is not None:
        last = min(last, query.before.position - 1)
    return first, last


def _high_score_conditions(viewer: Viewer) -> list[ColumnElement[bool]]:
    is_high = NOTICES.c.is_high == true()
    return [is_high] if viewer.everything else [is_high, NOTICES.c.bank == viewer.bank]


def _reviewed_condition(viewer: Viewer, query: FraudAlertQuery) -> ColumnElement[bool]:
    if query.reviewed is None:
        return true()
    conditions = []
    for columns in (VERDICTS.c, VERDICT_HISTORY.c):
        condition = and_(
            columns.position == NOTICES.c.position, columns.house == viewer_institution(viewer)
        )
        if query.reviewed_before_ms is not None:
            condition = and_(condition, columns.said_ms < query.reviewed_before_ms)
        conditions.append(select(columns.position).where(condition).exists())
    return or_(*conditions) if query.reviewed else ~or_(*conditions)


def _iter_alert_views(
    snapshot: ReadSnapshot, viewer: Viewer, rows: Sequence[AnyRow]
) -> Iterable[FraudAlertView]:
    """Convert database rows to fraud alerts, skipping those that the caller may not see.

    Visibility is derived from the payment, not from the row's `bank` column.
    """
    positions = {row.position for row in rows if row.position <= snapshot.last_position}
    payments = load_payments_at(snapshot, viewer, positions)
    final_payments = load_final_outcomes(snapshot, viewer, payments)
    dispositions = _load_dispositions(snapshot, positions)
    earlier_dispositions = _load_earlier_dispositions(
        snapshot, {position for position, _ in dispositions}
    )
    for row in rows:
        payment = payments.get(row.position)
        if payment is None or not _can_see_alert(viewer, payment):
            continue
        bank = payment.payer.participant
        own_key = (row.position, viewer_institution(viewer))
        bank_key = (row.position, bank)
        bank_history = earlier_dispositions.get(bank_key, ())
        yield FraudAlertView(
            payment=payment,
            ended=final_payments.get(row.position),
            score=row.score,
            is_high=row.is_high,
            model=row.model,
            reasons=_format_reasons(viewer, payment, _REASONS_DECODER.decode(row.reasons)),
            verdict=dispositions.get(own_key),
            bank_verdict=dispositions.get(bank_key) if viewer.everything else None,
            earlier_verdicts=tuple(earlier_dispositions.get(own_key, ())),
            earlier_bank_verdicts=tuple(bank_history) if viewer.everything else (),
        )


def _can_see_alert(viewer: Viewer, payment: IndexedPayment) -> bool:
    return PaymentDetail.NOTICE in get_visible_details(viewer, payment.payer, payment.payee)


def _format_reasons(
    viewer: Viewer, payment: IndexedPayment, reasons: Iterable[Reason]
) -> tuple[str, ...]:
    """Return the reasons for a score as text, hiding details about another bank's payee.

    All such reasons collapse into one generic reason, in the position of the first.
    """
    payee = payment.payee
    owns_payee = payee is not None and viewer.owns(payee.account, payee.participant)
    texts = (
        REDACTED_REASON if reason.is_of_payee and not owns_payee else reason.text
        for reason in reasons
    )
    return tuple(dict.fromkeys(texts))[:REASONS_MAX]


def _load_earlier_dispositions(
    snapshot: ReadSnapshot, positions: set[int]
) -> Mapping[tuple[int, int | None], Sequence[Verdict]]:
    """Return the superseded dispositions by (position, institution), newest first."""
    if not positions:
        return {}
    history = VERDICT_HISTORY.c
    group = (history.position, history.house)
    newest_first = history.number.desc()
    age = func.row_number().over(partition_by=group, order_by=newest_first).label("age")
    ranked = select(VERDICT_HISTORY, age).where(history.position.in_(sorted(positions))).subquery()
    query = select(ranked).where(ranked.c.age <= EARLIER_VERDICTS_MAX).order_by(ranked.c.age)
    dispositions: dict[tuple[int, int | None], list[Verdict]] = {}
    rows_by_age = snapshot.connection.execute(query).all()
    names = resolve_pseudonyms(snapshot.vault, (row.author for row in rows_by_age))
    for row in rows_by_age:
        disposition = Verdict(row.is_fraud, names[row.author], row.said_ms)
        dispositions.setdefault((row.position, row.house), []).append(disposition)
    return dispositions


def _load_dispositions(
    snapshot: ReadSnapshot, positions: set[int]
) -> Mapping[tuple[int, int | None], Verdict]:
    """Return the current dispositions, keyed by (position, institution)."""
    if not positions:
        return {}
    query = select(VERDICTS).where(VERDICTS.c.position.in_(sorted(positions)))
    rows = snapshot.connection.execute(query).all()
    names = resolve_pseudonyms(snapshot.vault, (row.author for row in rows))
    return {
        (row.position, row.house): Verdict(row.is_fraud, names[row.author], row.said_ms)
        for row in rows
    }
