"""Finds the case, the payment and the customer behind each of a bank's restrictions."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from sqlalchemy import func, or_, select

from tallystick.common.errors import require_present
from tallystick.services.compliance.alerts import AlertSource
from tallystick.services.compliance.cases.freezes import freeze_reference
from tallystick.services.compliance.cases.queries import build_alert_views
from tallystick.services.compliance.cases.scopes import Scope
from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.cases.views import AlertView
from tallystick.services.compliance.restrictions import IndexedRestriction
from tallystick.services.compliance.screening.hits import ANY_ACCOUNT, ID_BYTES, Hit, load_hits
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASE_EVENTS, CASES
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.visibility import Officer

FREEZES_MAX: Final = 50
"""Number of the gateway's freezes that are listed. A filter finds any other."""


class RestrictionCase(NamedTuple):
    """The case in which a restriction was decided."""

    number: int
    alert: AlertView | None = None
    """The alert of the blocked payment."""


def list_gateway_freezes(
    snapshot: ReadSnapshot, bank: int, scopes: Sequence[Scope]
) -> tuple[int, list[tuple[Hit, int | None]]]:
    """Return the number of freezes that the gateway applies, and the newest with their cases."""
    connection, vault = snapshot.connection, require_present(snapshot.vault, "no vault")
    query = select(HITS.c.id).filter_by(bank=bank, account=ANY_ACCOUNT)
    query = query.where(HITS.c.state != "cleared", *(HITS.c.id.in_(scope.hits) for scope in scopes))
    total = connection.scalar(query.with_only_columns(func.count(HITS.c.id))) or 0
    ids = connection.scalars(query.order_by(HITS.c.found_ms.desc()).limit(FREEZES_MAX)).all()
    hits = load_hits(connection, vault, bank, ids)[::-1]
    cases = select(ALERTS.c.person, func.max(ALERTS.c.case_number)).group_by(ALERTS.c.person)
    cases = cases.where(
        ALERTS.c.bank + 0 == bank, ALERTS.c.person.in_({hit.person for hit in hits})
    )
    numbers = dict(connection.execute(cases).all())
    return total, [(hit, numbers.get(hit.person)) for hit in hits]


def find_restriction_cases(
    snapshot: ReadSnapshot, officer: Officer, restrictions: Sequence[IndexedRestriction]
) -> dict[IndexedRestriction, RestrictionCase]:
    """Return the newest case of each restriction that a hit caused or an officer explained."""
    connection, bank = snapshot.connection, officer.bank
    own = [item for item in restrictions if item.participant == bank and not item.by_authority]
    references = {item.reference for item in own if any(item.reference)}
    vault = require_present(snapshot.vault, "cases require the vault")
    hits = load_hits(connection, vault, bank, {reference[:ID_BYTES] for reference in references})
    is_cause = or_(
        ALERTS.c.digest.in_(references), ALERTS.c.person.in_({hit.person for hit in hits})
    )
    query = select(ALERTS).filter_by(source=AlertSource.SANCTIONS.value)
    query = query.where(ALERTS.c.bank + 0 == bank, ALERTS.c.case_number.is_not(None), is_cause)
    rows = connection.execute(query.order_by(ALERTS.c.number)).all() if references else []
    by_reference = {
        freeze_reference(hit.id): RestrictionCase(row.case_number)
        for row in rows
        for hit in hits
        if hit.person == row.person
    }
    paid = list({row.digest: row for row in rows if row.digest in references}.values())
    for row, alert in zip(paid, build_alert_views(snapshot, officer, paid), strict=True):
        by_reference[row.digest] = RestrictionCase(row.case_number, alert)
    explained = _find_explaining_cases(snapshot, bank, own)
    cases = {}
    for item in own:
        numbers = [explained[account] for account in item.accounts if account in explained]
        if item.reference in by_reference:
            cases[item] = by_reference[item.reference]
        elif numbers and not any(item.reference):
            cases[item] = RestrictionCase(max(numbers))
    return cases


def _find_explaining_cases(
    snapshot: ReadSnapshot, bank: int, restrictions: Sequence[IndexedRestriction]
) -> dict[bytes, int]:
    """Return each account's newest case in which an officer gave the reason for a restriction."""
    accounts = {account for item in restrictions for account in item.accounts}
    events = select(CASE_EVENTS.c.case_number).filter_by(
        bank=bank, kind=EventKind.RESTRICTION.value
    )
    query = select(CASES.c.account, func.max(CASES.c.number)).group_by(CASES.c.account)
    query = query.where(CASES.c.bank + 0 == bank, CASES.c.account.in_(accounts))
    return dict(snapshot.connection.execute(query.where(CASES.c.number.in_(events))).all())
