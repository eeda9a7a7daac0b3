"""A bank's alerts and decisions as spreadsheet rows, oldest first, read one page at a time."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import select, tuple_

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.spreadsheets.cells import (
    Amount,
    Cell,
    Column,
    Row,
    TimestampCell,
)
from tallystick.services.books.api.table_export import Table
from tallystick.services.compliance.cases.queries import (
    build_alert_views,
    build_case_summaries,
    build_event_views,
    select_events,
)
from tallystick.services.compliance.cases.store import DECISIONS, EventKind
from tallystick.services.compliance.cases.views import EVENT_NAMES, OUTCOME_NAMES, SOURCE_NAMES
from tallystick.services.database.queries.payee_names import with_payee_names
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.database.unknown_entries import STATUS_NAMES
from tallystick.services.database.view_models import IndexedPayment
from tallystick.services.database.visibility import Officer

PAGE_ROWS: Final = 200
_END_MS: Final = 2**62

ALERT_COLUMNS: Final = (
    Column("raised", "Raised", 19),
    Column("alert", "Alert", 18),
    Column("case", "Case", 7),
    Column("source", "Source", 16),
    Column("title", "Rule or list", 28),
    Column("account", "Customer account", 42),
    Column("side", "Direction", 10),
    Column("screened_name", "Screened name", 28),
    Column("reasons", "Reasons", 60),
    Column("hit", "Sanctions hit", 13),
    Column("case_outcome", "Case outcome", 26),
    Column("place", "Payment position", 16),
    Column("payer", "From account", 42),
    Column("payee", "To account", 42),
    Column("asset", "Asset", 7),
    Column("amount", "Amount", 18),
    Column("status", "Payment status", 14),
    Column("customer", "Customer", 28),
    Column("debtor", "Debtor", 28),
    Column("creditor", "Creditor", 28),
)
DECISION_COLUMNS: Final = (
    Column("decided", "Decided", 19),
    Column("case", "Case", 7),
    Column("account", "Customer account", 42),
    Column("decision", "Decision", 24),
    Column("outcome", "Outcome", 26),
    Column("alert", "Alert", 18),
    Column("officer", "Officer", 22),
    Column("reason", "Reason", 60),
    Column("customer", "Customer or party", 28),
    Column("own_customers", "Your customers", 28),
)


@dataclass(frozen=True, slots=True)
class _PageRequest:
    """The period to export, and the sort key of the last row that was read."""

    from_ms: int
    to_ms: int
    after: tuple[int, ...] | None


def _read_alert_page(
    snapshot: ReadSnapshot, officer: Officer, page: _PageRequest
) -> tuple[list[Row], tuple[int, ...]]:
    alerts = ALERTS.c
    join_condition = (CASES.c.bank == alerts.bank) & (CASES.c.number == alerts.case_number)
    query = (
        select(ALERTS, CASES.c.outcome)
        .outerjoin(CASES, join_condition)
        .where(alerts.bank == officer.bank)
    )
    rows = _fetch_page(snapshot, query, (alerts.raised_ms, alerts.number), page)
    names, _ = _load_case_names(snapshot, officer, rows)
    sheet_rows: list[Row] = [
        (
            TimestampCell(alert.raised_ms),
            alert.id,
            alert.case_number,
            SOURCE_NAMES[alert.source],
            alert.title,
            None if alert.account is None else alert.account.hex(),
            row.side,
            alert.details.screened_name,
            "; ".join(alert.details.reasons),
            alert.hit_state,
            OUTCOME_NAMES.get(row.outcome, "Open"),
            *_build_payment_cells(alert.ended or alert.payment),
            alert.details.customer_name or names.get(row.case_number),
            (alert.payment and alert.payment.debtor_name) or None,
            (alert.payment and alert.payment.creditor_name) or None,
        )
        for row, alert in zip(
            rows, build_alert_views(with_payee_names(snapshot), officer, rows), strict=True
        )
    ]
    cursor = (rows[-1].raised_ms, rows[-1].number) if rows else ()
    return sheet_rows, cursor


def _read_decision_page(
    snapshot: ReadSnapshot, officer: Officer, page: _PageRequest
) -> tuple[list[Row], tuple[int, ...]]:
    events = CASE_EVENTS.c
    conditions = events.bank == officer.bank, events.kind.in_([kind.value for kind in DECISIONS])
    order = events.time_ms, events.case_number, events.number
    rows = _fetch_page(snapshot, select_events().where(*conditions), order, page)
    names, own_customers = _load_case_names(snapshot, officer, rows)
    sheet_rows: list[Row] = [
        (
            TimestampCell(event.time_ms),
            event.case_number,
            None if row.account is None else row.account.hex(),
            EVENT_NAMES[event.kind],
            OUTCOME_NAMES[event.value] if event.kind is EventKind.DECIDED else None,
            event.alert,
            event.author,
            event.text,
            names.get(row.case_number),
            own_customers.get(row.case_number) or None,
        )
        for row, event in zip(rows, build_event_views(snapshot, rows), strict=True)
    ]
    cursor = (rows[-1].time_ms, rows[-1].case_number, rows[-1].number) if rows else ()
    return sheet_rows, cursor


_Reader = Callable[[ReadSnapshot, Officer, _PageRequest], tuple[list[Row], tuple[int, ...]]]
_SHEETS: Final[Mapping[str, tuple[tuple[Column, ...], _Reader]]] = {
    "alerts": (ALERT_COLUMNS, _read_alert_page),
    "decisions": (DECISION_COLUMNS, _read_decision_page),
}


def build_sheet(
    books: Books, officer: Officer, name: str, from_ms: int | None, to_ms: int | None
) -> Table:
    """Return the table `alerts` or `decisions` for a period. `to_ms` is exclusive."""
    if name not in _SHEETS:
        raise Refused(RejectReason.NOT_FOUND, "The available exports are alerts and decisions.")
    columns, read_page = _SHEETS[name]

    async def iter_pages() -> AsyncIterator[list[Row]]:
        cursor = None
        while True:
            page = _PageRequest(from_ms or 0, _END_MS if to_ms is None else to_ms, cursor)
            sheet_rows, cursor = await books.run_query(read_page, officer, page)
            if not sheet_rows:
                return
            yield sheet_rows

    return Table(name.capitalize(), columns, iter_pages())


def _load_case_names(
    snapshot: ReadSnapshot, officer: Officer, rows: Sequence[Any]
) -> tuple[dict[int, str], dict[int, str]]:
    """Return the name of each case's customer or party, and those of the bank's own customers."""
    numbers = {row.case_number for row in rows}
    query = select(CASES).where(CASES.c.bank == officer.bank, CASES.c.number.in_(numbers))
    cases = snapshot.connection.execute(query).all()
    summaries = build_case_summaries(with_payee_names(snapshot), officer, cases)
    own = {case.number: "; ".join(named.name for named in case.customers) for case in summaries}
    return {summary.number: summary.name for summary in summaries if summary.name}, own


def _fetch_page(
    snapshot: ReadSnapshot, query: Any, order: tuple[Any, ...], page: _PageRequest
) -> list[Any]:
    """Return the next rows of a query whose first sort key is a time."""
    query = query.where(order[0] >= page.from_ms, order[0] < page.to_ms)
    if page.after is not None:
        query = query.where(tuple_(*order) > page.after)
    return list(snapshot.connection.execute(query.order_by(*order).limit(PAGE_ROWS)))


def _build_payment_cells(payment: IndexedPayment | None) -> tuple[Cell, ...]:
    if payment is None:
        return (None,) * 6
    asset, amount_minor = payment.asset, payment.asked_minor
    return (
        str(payment.place),
        payment.payer.account.hex(),
        None if payment.payee is None else payment.payee.account.hex(),
        None if asset is None else asset.code,
        None if asset is None or amount_minor is None else Amount(amount_minor, asset.exponent),
        STATUS_NAMES[payment.status],
    )
