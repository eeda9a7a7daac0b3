"""Queries for one bank's cases, alerts and decisions.

A case is never a field of a payment or an account, so no stream, webhook, cache or statement can
include it.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import ColumnElement, Connection, Row, Select, func, or_, select, tuple_

from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.case_views import (
    AlertCount,
    AlertView,
    CaseEvent,
    CaseFile,
    CaseList,
    CaseOutcome,
    CaseSummary,
    CustomerAccount,
)
from tallystick.services.books.officer import Officer
from tallystick.services.books.queries.account_history import balances
from tallystick.services.books.queries.filters import LIMIT_MAX
from tallystick.services.books.queries.holds import payments_at
from tallystick.services.books.queries.money_flow import money_flow
from tallystick.services.books.queries.name_lookup import parties_by_account
from tallystick.services.books.queries.payee_names import named
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    alert_id,
    details_of,
)
from tallystick.services.books.store.case_tables import CASE_EVENTS, CASES
from tallystick.services.books.store.cases import (
    CaseKey,
    EventKind,
    salted_texts,
    text_in,
)
from tallystick.services.books.store.screening_hits import HitState, hits
from tallystick.services.books.tables import id_end
from tallystick.services.books.view_models import Party
from tallystick.services.personal_data.authors import pseudonym, reveal
from tallystick.services.personal_data.identifiers import USER
from tallystick.services.personal_data.vault import Vault

CASE_ALERTS_MAX: Final = 1_000
"""Maximum number of alerts per case. Further alerts of the customer start a new case."""
ACCOUNTS_MAX: Final = 100
"""Maximum number of a customer's accounts that a case shows."""
EARLIER_MAX: Final = 20
"""Maximum number of the customer's other cases, and of their alerts, that a case shows."""
FLOW_MS: Final = 30 * 86_400_000
"""How long before the first alert the money flow begins."""
NOBODY: Final = "-"
"""The value of the owner filter that selects unassigned cases."""
STATES: Final = ("open", "overdue", "closed", "all")

_CURSOR: Final = re.compile(r"([0-9]{1,15})-([0-9]{1,15})")
_ERASED: Final = AlertDetails(reasons=("The details of this alert have been erased.",))


@dataclass(frozen=True, slots=True)
class CaseQuery:
    """Filters and paging for cases. Open cases are sorted by deadline, and others newest first."""

    state: str = "open"
    source: AlertSource | None = None
    outcome: CaseOutcome | None = None
    owner: str = ""
    """A user name, or `NOBODY`."""
    account: bytes | None = None
    """Any account of the customer."""
    from_ms: int | None = None
    to_ms: int | None = None
    """Exclusive upper bound on the time at which the case was opened."""
    cursor: str = ""
    limit: int = 50


def customer_accounts(look: ReadSnapshot, account: bytes) -> tuple[bytes, ...]:
    """Return the given account and its customer's other accounts at the same bank."""
    links = look.tables.controls.customers.c
    own = look.connection.execute(select(links.bank, links.customer).filter_by(account=account))
    if (link := own.first()) is None:
        return (account,)
    linked = select(links.account).filter_by(bank=link.bank, customer=link.customer)
    others = linked.where(links.account != account).order_by(links.position, links.account)
    return account, *look.connection.scalars(others)


def list_cases(look: ReadSnapshot, officer: Officer, wanted: CaseQuery, now_ms: int) -> CaseList:
    """Return one page of the bank's cases. Raises `Refused(BAD_REQUEST)` for an invalid query."""
    if not 1 <= wanted.limit <= LIMIT_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {LIMIT_MAX}.")
    cases, by_deadline = CASES.c, wanted.state in ("open", "overdue")
    matching = select(CASES).where(cases.bank == officer.bank, *_filters(look, wanted, now_ms))
    total = look.connection.scalar(matching.with_only_columns(func.count(cases.number))) or 0
    if wanted.cursor:
        if (cursor := _CURSOR.fullmatch(wanted.cursor)) is None:
            raise Refused(
                RejectReason.BAD_REQUEST, "Invalid cursor. Use the value of `next` from a page."
            )
        deadline_ms, number = map(int, cursor.groups())
        later = or_(
            cases.deadline_ms > deadline_ms,
            (cases.deadline_ms == deadline_ms) & (cases.number > number),
        )
        matching = matching.where(later if by_deadline else cases.number < number)
    order = (cases.deadline_ms, cases.number) if by_deadline else (cases.number.desc(),)
    rows = look.connection.execute(matching.order_by(*order).limit(wanted.limit + 1)).all()
    page = rows[: wanted.limit]
    more = f"{page[-1].deadline_ms}-{page[-1].number}" if len(rows) > len(page) else None
    return CaseList(summaries(look, officer, page), total, more, look.as_of)


def require_case(connection: Connection, key: CaseKey) -> Row[Any]:
    """Return a case's row, or raise `Refused(NOT_FOUND)`."""
    row = connection.execute(select(CASES).where(key.matches())).first()
    if row is None:
        raise Refused(RejectReason.NOT_FOUND, f"Your bank has no case {key.number}.")
    return row


def case_file(look: ReadSnapshot, officer: Officer, number: int) -> CaseFile:
    """Return one of the bank's cases in full, or raise `Refused(NOT_FOUND)`."""
    key, connection = CaseKey(officer.bank, number), look.connection
    case = require_case(connection, key)
    own_alerts = select(ALERTS).where(ALERTS.c.bank == key.bank).order_by(ALERTS.c.number.desc())
    rows = connection.execute(own_alerts.where(ALERTS.c.case_number == number)).all()
    alerts = sorted(
        alert_views(look, officer, rows),
        key=lambda each: (each.hit_state != "open", -each.raised_ms),
    )
    accounts = [each.account for each in alerts if each.account is not None]
    if case.account is not None:
        accounts = [case.account, *accounts, *customer_accounts(look, case.account)]
    accounts = list(dict.fromkeys(accounts))[:ACCOUNTS_MAX]
    same = CASES.c.account.in_(accounts) if accounts else CASES.c.person == case.person
    others = connection.execute(
        select(CASES)
        .where(CASES.c.bank == key.bank, CASES.c.number != number, same)
        .order_by(CASES.c.number.desc())
        .limit(EARLIER_MAX)
    ).all()
    in_others = own_alerts.where(ALERTS.c.case_number.in_([row.number for row in others]))
    earlier = connection.execute(in_others.limit(EARLIER_MAX)).all()
    began_ms = min([case.opened_ms, *(each.raised_ms for each in alerts)])
    period_ms = max(0, began_ms - FLOW_MS), case.closed_ms or max(look.as_of.time_ms, began_ms)
    alerted = {of.place.position for each in alerts for of in (each.payment, each.ended) if of}
    events = connection.execute(select_events().where(key.events()).order_by(CASE_EVENTS.c.number))
    return CaseFile(
        summary=summaries(look, officer, [case])[0],
        accounts=tuple(
            CustomerAccount(party, balances(look, officer.viewer, party.account))
            for party in _parties(look, officer, accounts).values()
            if party.participant == officer.bank
        ),
        alerts=tuple(alerts),
        other_cases=summaries(look, officer, others),
        earlier_alerts=alert_views(look, officer, earlier),
        history=event_views(look, events.all()),
        flow=money_flow(look, officer.viewer, accounts, period_ms, alerted),
        as_of=look.as_of,
    )


def summaries(
    look: ReadSnapshot, officer: Officer, rows: Sequence[Row[Any]]
) -> tuple[CaseSummary, ...]:
    """Convert rows of `CASES` into summaries."""
    group = ALERTS.c.case_number, ALERTS.c.source, ALERTS.c.title
    counts = defaultdict(list)
    for number, source, title, alerts in look.connection.execute(
        select(*group, func.count())
        .where(ALERTS.c.bank == officer.bank, group[0].in_([row.number for row in rows]))
        .group_by(*group)
        .order_by(ALERTS.c.source.desc(), func.count().desc(), ALERTS.c.title)
    ):
        counts[number].append(AlertCount(AlertSource(source), title, alerts))
    people = _parties(look, officer, [row.account for row in rows if row.account])
    names = reveal(look.vault, (row.owner for row in rows if row.owner))
    return tuple(
        CaseSummary(
            number=row.number,
            customer=people.get(row.account),
            opened_ms=row.opened_ms,
            version=row.version,
            owner=names.get(row.owner),
            deadline_ms=row.deadline_ms,
            outcome=None if row.outcome is None else CaseOutcome(row.outcome),
            closed_ms=row.closed_ms,
            counts=tuple(counts[row.number]),
        )
        for row in rows
    )


def alert_views(
    look: ReadSnapshot, officer: Officer, rows: Sequence[Row[Any]]
) -> tuple[AlertView, ...]:
    """Convert rows of `ALERTS` into alerts with their payments."""
    positions = [_position_of(look, row) for row in rows]
    found = payments_at(look, officer.viewer, {at for at in positions if at is not None})
    ends = {
        at: of.waited.ended.position for at, of in found.items() if of.waited and of.waited.ended
    }
    ended = payments_at(look, officer.viewer, set(ends.values()))
    vault = present(look.vault, "cases require the vault")
    explained = [each or _ERASED for each in details_of(vault, rows)]
    states = hit_states(look.connection, vault, officer.bank, explained)
    return tuple(
        AlertView(
            id=alert_id(row.key),
            case_number=row.case_number,
            source=AlertSource(row.source),
            title=row.title,
            raised_ms=row.raised_ms,
            account=row.account,
            side=None if row.side is None else AlertSide(row.side),
            details=details,
            payment=None if at is None else found.get(at),
            ended=None if at is None else ended.get(ends.get(at, -1)),
            hit_state=states.get(details.hit),
        )
        for row, at, details in zip(rows, positions, explained, strict=True)
    )


def hit_states(
    connection: Connection, vault: Vault, bank: int, alerts: Iterable[AlertDetails]
) -> dict[str, HitState]:
    """Return the state of these alerts' sanctions hits by hit id, omitting erased hits."""
    ids = {bytes.fromhex(each.hit) for each in alerts if each.hit}
    return {hit.id.hex(): hit.state for hit in hits(connection, vault, bank, ids)}


def select_events() -> Select[Any]:
    """Return a query for event rows together with the person whose key encrypts them."""
    own = tuple_(CASES.c.bank, CASES.c.number) == tuple_(
        CASE_EVENTS.c.bank, CASE_EVENTS.c.case_number
    )
    return select(CASE_EVENTS, CASES.c.person, CASES.c.account).join(CASES, own)


def event_views(look: ReadSnapshot, rows: Sequence[Row[Any]]) -> tuple[CaseEvent, ...]:
    """Decrypt the rows of `select_events`, and replace pseudonyms with user names."""
    vault = present(look.vault, "cases require the vault")
    names = reveal(vault, (each for row in rows for each in (row.author, row.value) if each))
    return tuple(
        CaseEvent(
            case_number=row.case_number,
            number=row.number,
            kind=EventKind(row.kind),
            time_ms=row.time_ms,
            author=names.get(row.author),
            value=names.get(row.value, ""),
            alert=row.alert,
            text=text_in(salted),
        )
        for row, salted in zip(rows, salted_texts(vault, rows), strict=True)
    )


def pseudonyms_of(vault: Vault | None, user: str) -> list[str]:
    """Return the pseudonyms under which a user name may be stored."""
    return [] if vault is None else [pseudonym(each) for each in vault.found(USER + user)]


def _filters(look: ReadSnapshot, wanted: CaseQuery, now_ms: int) -> list[ColumnElement[bool]]:
    cases = CASES.c
    states: dict[str, list[ColumnElement[bool]]] = {
        "open": [cases.closed_ms.is_(None)],
        "overdue": [cases.closed_ms.is_(None), cases.deadline_ms < now_ms],
        "closed": [cases.closed_ms.is_not(None)],
        "all": [],
    }
    if wanted.state not in states:
        raise Refused(RejectReason.BAD_REQUEST, f"state must be one of {', '.join(STATES)}.")
    found = states[wanted.state]
    alerts = select(ALERTS.c.case_number).where(ALERTS.c.bank == cases.bank)
    alerts = alerts.where(ALERTS.c.case_number == cases.number)
    if wanted.source is not None:
        found.append(alerts.where(ALERTS.c.source == wanted.source.value).exists())
    if wanted.outcome is not None:
        found.append(cases.outcome == wanted.outcome.value)
    if wanted.owner == NOBODY:
        found.append(cases.owner.is_(None))
    elif wanted.owner:
        found.append(cases.owner.in_(pseudonyms_of(look.vault, wanted.owner)))
    if wanted.account is not None:
        found.append(cases.account.in_(customer_accounts(look, wanted.account)))
    if wanted.from_ms is not None:
        found.append(cases.opened_ms >= wanted.from_ms)
    if wanted.to_ms is not None:
        found.append(cases.opened_ms < wanted.to_ms)
    return found


def _parties(look: ReadSnapshot, officer: Officer, accounts: Sequence[bytes]) -> dict[bytes, Party]:
    """Return these accounts in order, with the names from the bank's directory."""
    known = parties_by_account(look, accounts)
    people = {at: known.get(each, Party(each, None, "")) for at, each in enumerate(accounts)}
    return {party.account: party for party in named(look, officer.viewer, people).values()}


def _position_of(look: ReadSnapshot, row: Row[Any]) -> int | None:
    """Return the position of an alert's payment. It is found by digest if the alert came first."""
    if row.position is not None or row.digest is None:
        position: int | None = row.position
        return position
    payments = look.tables.payments.c
    ordered = select(payments.position).where(payments.digest_end == id_end(row.digest))
    return min(look.connection.scalars(ordered), default=None)
