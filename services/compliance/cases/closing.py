"""Closes a case as a false positive once its hits are cleared and nothing else in it is open.

Clearing a hit makes it due. It stays due while a payment is unfinished or money is blocked.
"""

from enum import Enum, auto
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Row, select, update

from tallystick.services.compliance.alerts import alert_id
from tallystick.services.compliance.cases.blocked_amount_queries import list_candidate_amounts
from tallystick.services.compliance.cases.case_payments import describe_in_case, read_case_stops
from tallystick.services.compliance.cases.hit_decisions import load_case_hits
from tallystick.services.compliance.cases.hit_queries import find_open_alerts
from tallystick.services.compliance.cases.queries import require_case
from tallystick.services.compliance.cases.store import CaseKey, EventKind, NewEvent, append_event
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.compliance.screening.hits import load_hits
from tallystick.services.compliance.stops.decisions import FINISHED_PHASES
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.vault import Vault

HITS_MAX: Final = 100
"""Number of due hits that one call looks at."""
RETRY_MS_MAX: Final = 600_000
"""A hit is due again after a tenth of the time since its clearance, or at most after this long."""
_ROUTINE_EVENTS: Final = (
    EventKind.ASSIGNED,
    EventKind.DEADLINE,
    EventKind.CLEAR_APPROVED,
    EventKind.HIT_CLEARED,
    EventKind.HOLD_RELEASE,
)
"""Any other event of an officer, such as a note, may record a suspicion that is still open."""


class _Readiness(Enum):
    READY = auto()
    AWAITS_MONEY = auto()
    NEEDS_OFFICER = auto()


class _Plan(NamedTuple):
    versions: dict[CaseKey, int]
    """The cases to close, each with the version that was read."""
    is_waiting: bool


async def close_cleared_cases(books: Books, now_ms: int) -> None:
    """Close the finished cases of the hits that are due."""
    query = select(*HITS.c["id", "bank", "decided_ms"]).where(HITS.c.closing_due_ms <= now_ms)
    query = query.order_by(HITS.c.closing_due_ms).limit(HITS_MAX)
    for row in await books.database.read(lambda connection: connection.execute(query).all()):
        plan = await books.run_query(_plan_closing, books.keys, row.bank, row.id)
        await books.database.write_durably(_apply_plan, books.keys, row, plan, now_ms)


def was_closed_by_service(connection: Connection, key: CaseKey) -> bool:
    """Return whether no officer made the latest decision of a closed case."""
    query = select(CASE_EVENTS.c.kind, CASE_EVENTS.c.author).where(key.events())
    events = connection.execute(query.order_by(CASE_EVENTS.c.number)).all()
    return [row.author for row in events if row.kind == EventKind.DECIDED][-1:] == [None]


def _plan_closing(snapshot: ReadSnapshot, vault: Vault, bank: int, hit_id: bytes) -> _Plan:
    connection = snapshot.connection
    hits = load_hits(connection, vault, bank, [hit_id])
    alerts = find_open_alerts(connection, vault, bank, hits).get(hit_id, ())
    numbers = {alert.case_number for alert in alerts}
    versions, is_waiting = {}, None in numbers
    for number in filter(None, numbers):
        key = CaseKey(bank, number)
        version, readiness = (
            require_case(connection, key).version,
            _assess_case(snapshot, vault, key),
        )
        is_waiting |= readiness is _Readiness.AWAITS_MONEY
        if readiness is _Readiness.READY:
            versions[key] = version
    return _Plan(versions, is_waiting)


def _assess_case(snapshot: ReadSnapshot, vault: Vault, key: CaseKey) -> _Readiness:
    connection = snapshot.connection
    case_alerts = select(ALERTS).filter_by(bank=key.bank, case_number=key.number)
    alerts, hits = connection.execute(case_alerts).all(), load_case_hits(connection, vault, key)
    stops = read_case_stops(snapshot, key).values()
    officer_events = select(CASE_EVENTS.c.kind).where(
        key.events(), CASE_EVENTS.c.author.is_not(None)
    )
    if (
        any(alert_id(alert.key) not in hits for alert in alerts)
        or any(hit.state != "cleared" or not hit.is_list_match for hit in hits.values())
        or any(kind not in _ROUTINE_EVENTS for kind in connection.scalars(officer_events).all())
        or any(stop.facts.is_manual for stop in stops)
    ):
        return _Readiness.NEEDS_OFFICER
    viewer = Viewer("screening", participant=key.bank)
    accounts = {alert.account for alert in alerts if alert.account}
    hit_ids = {hit.id.hex() for hit in hits.values()}
    if (
        any(stop.phase not in FINISHED_PHASES for stop in stops)
        or any(hit.freeze_state for hit in hits.values())
        or any(
            amount.hit in hit_ids
            for account in accounts
            for amount in list_candidate_amounts(snapshot, viewer, account, hit_ids)
        )
    ):
        return _Readiness.AWAITS_MONEY
    if any(describe_in_case(snapshot, stop).outstanding for stop in stops):
        return _Readiness.NEEDS_OFFICER
    return _Readiness.READY


def _apply_plan(
    connection: Connection, vault: Vault, hit: Row[Any], plan: _Plan, now_ms: int
) -> None:
    """Close the cases that have not changed since they were read, and reschedule their hit."""
    lock_access_log_head(connection, hit.bank)
    outcome, is_waiting = CaseOutcome.FALSE_POSITIVE.value, plan.is_waiting
    event = NewEvent(EventKind.DECIDED, now_ms, value=outcome, text="Every hit is cleared.")
    for key, version in plan.versions.items():
        case = require_case(connection, key)
        states = {other.state for other in load_case_hits(connection, vault, key).values()}
        if (case.version, case.closed_ms, states) == (version, None, {"cleared"}):
            append_event(connection, vault, key, event)
        else:
            is_waiting = True
    due_ms = now_ms + min(RETRY_MS_MAX, (now_ms - (hit.decided_ms or 0)) // 10)
    unchanged_hit = update(HITS).filter_by(id=hit.id, decided_ms=hit.decided_ms)
    connection.execute(unchanged_hit.values(closing_due_ms=due_ms if is_waiting else None))
