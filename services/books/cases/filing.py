"""Files new alerts in their customers' open cases, and opens cases where there are none.

Every server does this in the background. The bank's lock keeps two servers from filing one alert
twice. The fraud model's high scores become alerts here; the other sources store their own.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import structlog
from sqlalchemy import Connection, Row, func, select, true, update

from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.cursor import last_position_in, place_at
from tallystick.services.books.queries.cases import CASE_ALERTS_MAX, customer_accounts
from tallystick.services.books.queries.fraud_alerts import fraud_alerts_at
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.store.access_log import lock_head
from tallystick.services.books.store.alert_tables import ALERTS
from tallystick.services.books.store.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    alert_id,
    raise_alerts,
)
from tallystick.services.books.store.case_tables import CASES, HEADS, OPERATOR
from tallystick.services.books.store.cases import (
    CaseKey,
    EventKind,
    NewEvent,
    append_event,
    create_case,
)
from tallystick.services.books.store.encryption import BANK_PERSON_MARK, holders
from tallystick.services.books.store.fraud_tables import NOTICES
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.vault import PersonId, Vault

DEADLINE_MS: Final = 30 * 86_400_000
"""Default time to decide a case. In the US, a suspicious activity report is due within 30 days."""
SANCTIONS_DEADLINE_MS: Final = 2 * 86_400_000
"""Default time to decide a case with a sanctions hit, for which payments may be waiting."""
BATCH: Final = 100
"""Alerts per transaction. On SQLite, the block follower waits for each one."""
INTERVAL_S: Final = 2.0
MODEL_TITLE: Final = "High fraud score"

_log = structlog.get_logger("tallystick.books")


async def file_alerts(books: Books, now_ms: int, batches_max: int = 1_000) -> int:
    """File the alerts that have no case yet, at most `batches_max` batches. Return their number."""
    filed = 0
    for _ in range(batches_max):
        scored, until = await books.ask(_new_model_alerts)
        if until is not None:
            await books.database.keep(_store_model_alerts, scored, until)
        rows, customers = await books.ask(_unfiled)
        if rows:
            filed += await books.database.keep(_file, books.keys, rows, customers, now_ms)
        elif until is None:
            break
    return filed


async def run_filing(books: Books) -> None:
    """File new alerts until cancelled, and write new access log heads to the service's log.

    A head that is stored outside the database shows whether the access log was rewritten later.
    """
    logged: dict[int, int] = {}
    heads = select(HEADS).where(HEADS.c.entries > 0)
    failure = ""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            await file_alerts(books, unix_ms())
            for row in await books.database.read(lambda store: store.execute(heads).all()):
                if logged.get(row.institution) != row.entries:
                    logged[row.institution] = row.entries
                    head = f"{row.entries}:{row.hash.hex()}"
                    _log.info("access log head", institution=row.institution, head=head)
            failure = ""
        except Refused:
            continue  # no block is indexed yet, or a rebuild is in progress
        except OperationalError as error:
            if failure != (failure := str(error)):
                _log.warning("new alerts could not be filed in cases", why=failure)


def open_case_of(connection: Connection, bank: int, accounts: Sequence[bytes]) -> Row[Any] | None:
    """Return the newest open case of the customer who owns these accounts."""
    own = select(CASES).where(CASES.c.account.in_(accounts), CASES.c.bank == bank)
    newest = own.where(CASES.c.closed_ms.is_(None)).order_by(CASES.c.number.desc())
    return connection.execute(newest.limit(1)).first()


def _new_model_alerts(look: ReadSnapshot) -> tuple[list[NewAlert], int | None]:
    """Return the next high scores that their bank has not reviewed, and the last position read."""
    after = look.connection.scalar(
        select(HEADS.c.model_position).where(HEADS.c.institution == OPERATOR)
    )
    position = NOTICES.c.position
    rows = look.connection.execute(
        select(position, NOTICES.c.bank)
        .where(NOTICES.c.is_high == true(), position > (-1 if after is None else after))
        .where(position <= last_position_in(look.as_of.height))
        .order_by(position)
        .limit(BATCH)
    ).all()
    alerts = []
    for bank in sorted({row.bank for row in rows}):
        places = (place_at(row.position) for row in rows if row.bank == bank)
        found = fraud_alerts_at(look, Viewer("cases", participant=bank), places)
        alerts += [
            NewAlert(
                AlertSource.MODEL,
                bank,
                str(place),
                MODEL_TITLE,
                each.payment.time_ms,
                each.payment.payer.account,
                AlertSide.OUTGOING,
                place.position,
                details=AlertDetails(
                    each.reasons, (("As unusual as", f"1 in {each.one_in:,} ordinary payments"),)
                ),
            )
            for place, each in sorted(found.items())
            if each.verdict is None
        ]
    return alerts, rows[-1].position if rows else None


def _store_model_alerts(connection: Connection, alerts: Sequence[NewAlert], until: int) -> None:
    after = lock_head(connection, OPERATOR).model_position
    raise_alerts(connection, (each for each in alerts if (each.position or 0) > after))
    own = update(HEADS).where(HEADS.c.institution == OPERATOR)
    connection.execute(own.values(model_position=max(after, until)))


def _unfiled(look: ReadSnapshot) -> tuple[Sequence[Row[Any]], dict[bytes, tuple[bytes, ...]]]:
    """Return the oldest alerts without a case, and the customer's accounts for each account."""
    oldest = select(ALERTS).where(ALERTS.c.case_number.is_(None)).order_by(ALERTS.c.number)
    rows = look.connection.execute(oldest.limit(BATCH)).all()
    accounts = {row.account for row in rows if row.account is not None}
    return rows, {account: customer_accounts(look, account) for account in accounts}


def _file(
    connection: Connection,
    vault: Vault,
    rows: Sequence[Row[Any]],
    customers: Mapping[bytes, Sequence[bytes]],
    now_ms: int,
) -> int:
    for bank in sorted({row.bank for row in rows}):
        lock_head(connection, bank)
    numbers = ALERTS.c.number.in_([row.number for row in rows])
    unfiled = select(ALERTS).where(numbers, ALERTS.c.case_number.is_(None))
    rows = connection.execute(unfiled.order_by(ALERTS.c.number)).all()
    people = dict(zip(customers, holders(vault, list(customers)), strict=True))
    for row in rows:
        is_sanctions = row.source == AlertSource.SANCTIONS
        deadline_ms = now_ms + (SANCTIONS_DEADLINE_MS if is_sanctions else DEADLINE_MS)
        case = _case_with_room(connection, row, customers.get(row.account, ()))
        if case is None:
            person: PersonId = (
                people.get(row.account) or row.person or vault.person(BANK_PERSON_MARK)
            )
            opened = NewEvent(EventKind.OPENED, now_ms, value=str(deadline_ms))
            key = create_case(connection, vault, row.bank, (row.account, person), opened)
        else:
            key = CaseKey(row.bank, case.number)
        own = update(ALERTS).where(ALERTS.c.number == row.number)
        connection.execute(own.values(case_number=key.number))
        added = NewEvent(EventKind.ALERT, now_ms, alert=alert_id(row.key))
        append_event(connection, vault, key, added)
        if is_sanctions and case is not None and deadline_ms < case.deadline_ms:
            sooner = NewEvent(EventKind.DEADLINE, now_ms, value=str(deadline_ms))
            append_event(connection, vault, key, sooner)
    return len(rows)


def _case_with_room(
    connection: Connection, alert: Row[Any], accounts: Sequence[bytes]
) -> Row[Any] | None:
    """Return the open case for an alert. Alerts without an account are grouped by screened name."""
    case = None
    if accounts:
        case = open_case_of(connection, alert.bank, accounts)
    elif alert.person is not None:
        case = connection.execute(
            select(CASES)
            .where(CASES.c.person == alert.person, CASES.c.bank == alert.bank)
            .where(CASES.c.closed_ms.is_(None))
            .order_by(CASES.c.number.desc())
        ).first()
    if case is None:
        return None
    filed = select(func.count()).where(
        ALERTS.c.case_number == case.number, ALERTS.c.bank == alert.bank
    )
    return case if (connection.scalar(filed) or 0) < CASE_ALERTS_MAX else None
