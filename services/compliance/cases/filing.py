"""Files new alerts in their customers' open cases, and opens cases where there are none.

Every server does this in the background. The bank's lock keeps two servers from filing one alert
twice. The fraud model's high scores become alerts here; the other sources store their own.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import structlog
from sqlalchemy import Connection, Row, func, select, true, update

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.alerts import (
    AlertDetails,
    AlertSide,
    AlertSource,
    NewAlert,
    alert_id,
    decrypt_alert_details,
    raise_alerts,
)
from tallystick.services.compliance.cases.closing import close_cleared_cases
from tallystick.services.compliance.cases.queries import CASE_ALERTS_MAX
from tallystick.services.compliance.cases.store import (
    CaseKey,
    EventKind,
    NewEvent,
    append_event,
    create_case,
)
from tallystick.services.compliance.fraud_alerts.queries import load_fraud_alerts_at
from tallystick.services.compliance.screening.hits import FREEZE_MATCH
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customers import list_customer_accounts
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head, update_head
from tallystick.services.database.store.customer_payments import (
    load_customer_payments,
    load_hub_customers,
)
from tallystick.services.database.store.encryption import BANK_PERSON_MARK, lookup_account_owners
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES, HEADS, OPERATOR
from tallystick.services.database.tables.fraud import NOTICES, read_last_account_score
from tallystick.services.database.tables.screening import STOPPED
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.changes import Topic, announce

DEADLINE_MS: Final = 30 * 86_400_000
"""Default time to decide a case. In the US, a suspicious activity report is due within 30 days."""
SANCTIONS_DEADLINE_MS: Final = 2 * 86_400_000
"""Default time to decide a case with a sanctions hit, for which payments may be waiting."""
BATCH_SIZE: Final = 100
"""Alerts per transaction. On SQLite, the block follower waits for each one."""
INTERVAL_S: Final = 2.0
MODEL_TITLE: Final = "High fraud score"

_log = structlog.get_logger("tallystick.books")


async def file_alerts(books: Books, now_ms: int, batches_max: int = 1_000) -> int:
    """File the alerts that have no case yet, at most `batches_max` batches. Return their number."""
    filed_count = 0
    for _ in range(batches_max):
        model_alerts, last_position = await books.run_query(_read_new_fraud_score_alerts)
        if last_position is not None:
            await books.database.write_durably(
                _store_fraud_score_alerts, books.vault, model_alerts, last_position
            )
        if hub_customers := await books.run_query(_find_hub_customers):
            await books.database.write(_store_hub_customers, hub_customers)
        rows, customers, pooled_accounts = await books.run_query(_read_unfiled_alerts)
        if rows:
            filed_count += await books.database.write_durably(
                _file_alert_batch, books.keys, rows, customers, pooled_accounts, now_ms
            )
        elif last_position is None and not hub_customers:
            break
    return filed_count


async def run_alert_filing_loop(books: Books) -> None:
    """File new alerts, close cleared cases and log new access log heads, until cancelled.

    A head that is stored outside the database shows whether the access log was rewritten later.
    """
    logged_entries: dict[int, int] = {}
    heads_query = select(HEADS).where(HEADS.c.entries > 0)
    last_error = ""
    changes = books.database.watch(Topic.RECORDS)
    while True:
        await changes.wait(interval_s=INTERVAL_S)
        try:
            await file_alerts(books, unix_ms())
            await close_cleared_cases(books, unix_ms())
            rows = await books.database.read(
                lambda connection: connection.execute(heads_query).all()
            )
            for row in rows:
                if logged_entries.get(row.institution) != row.entries:
                    logged_entries[row.institution] = row.entries
                    head = f"{row.entries}:{row.hash.hex()}"
                    _log.info("access log head", institution=row.institution, head=head)
            last_error = ""
        except Refused:
            continue  # no block is indexed yet, or a rebuild is in progress
        except OperationalError as error:
            if str(error) != last_error:
                last_error = str(error)
                _log.warning("new alerts could not be filed in cases", why=last_error)


def find_open_case(
    connection: Connection, bank: int, accounts: Sequence[bytes], person: bytes | None
) -> Row[Any] | None:
    """Return the newest open case of these accounts' customer, or without any, of the person."""
    is_same = CASES.c.account.in_(accounts) if accounts else CASES.c.person == (person or b"")
    customer_cases = select(CASES).where(is_same, CASES.c.bank + 0 == bank)
    query = customer_cases.where(CASES.c.closed_ms.is_(None)).order_by(CASES.c.number.desc())
    return connection.execute(query.limit(1)).first()


def _read_new_fraud_score_alerts(snapshot: ReadSnapshot) -> tuple[list[NewAlert], int | None]:
    """Return the next high scores that their bank has not reviewed, and the last position read."""
    last_position = snapshot.connection.scalar(
        select(HEADS.c.model_position).where(HEADS.c.institution == OPERATOR)
    )
    after_position = -1 if last_position is None else last_position
    position = NOTICES.c.position
    rows = snapshot.connection.execute(
        select(position, NOTICES.c.bank)
        .where(NOTICES.c.is_high == true(), position > after_position)
        .where(position <= snapshot.last_position)
        .order_by(position)
        .limit(BATCH_SIZE)
    ).all()
    alerts = []
    for bank in sorted({row.bank for row in rows}):
        positions = (decode_position(row.position) for row in rows if row.bank == bank)
        alerts_by_position = load_fraud_alerts_at(
            snapshot, Viewer("cases", participant=bank), positions
        )
        gateway_payments = load_customer_payments(
            snapshot.connection, {alert.payment.id for alert in alerts_by_position.values()}
        )
        last_account_score = read_last_account_score(snapshot.connection)
        for place, alert in sorted(alerts_by_position.items()):
            row = gateway_payments.get((alert.payment.id, alert.payment.payer.account))
            # A stored score by account compared the payment with those of all the hub's customers.
            is_unattributed = row and (row.bank != bank or place.position <= last_account_score)
            if alert.verdict is not None or is_unattributed:
                continue
            rarity = "As unusual as", f"1 in {alert.one_in:,} ordinary payments"
            alerts.append(
                NewAlert(
                    source=AlertSource.MODEL,
                    bank=bank,
                    key=str(place),
                    title=MODEL_TITLE,
                    raised_ms=alert.payment.time_ms,
                    account=row.account if row else alert.payment.payer.account,
                    side=AlertSide.OUTGOING,
                    position=place.position,
                    details=AlertDetails(alert.reasons, (rarity,)),
                    gateway_payment=row.key if row else None,
                )
            )
    return alerts, rows[-1].position if rows else None


def _store_fraud_score_alerts(
    connection: Connection, vault: Vault | None, alerts: Sequence[NewAlert], last_position: int
) -> None:
    stored_position = lock_access_log_head(connection, OPERATOR).model_position
    raise_alerts(
        connection, (alert for alert in alerts if (alert.position or 0) > stored_position), vault
    )
    update_head(connection, OPERATOR, model_position=max(stored_position, last_position))


def _find_hub_customers(snapshot: ReadSnapshot) -> dict[int, bytes]:
    """Return the `customer` column of the next alerts that lack it, by alert number."""
    connection, payments = snapshot.connection, snapshot.tables.payments.c
    is_indexed = func.coalesce(ALERTS.c.position, 0) <= snapshot.last_position
    query = select(ALERTS).where(ALERTS.c.customer.is_(None), is_indexed).limit(BATCH_SIZE)
    accounts, customers = snapshot.tables.accounts.c, {}
    for alert in connection.execute(query).all():
        key_query = select(STOPPED.c.payment, STOPPED.c.payer).filter_by(digest=alert.digest or b"")
        if alert.position is not None:
            key_query = select(payments.id, accounts.account).where(
                payments.position == alert.position, accounts.number == payments.payer
            )
        payment_id, payer = connection.execute(key_query).first() or (b"", b"")
        people = load_hub_customers(connection, alert.bank, [payment_id])
        customers[alert.number] = people.get((payment_id, payer), b"")
    return customers


def _store_hub_customers(connection: Connection, customers: Mapping[int, bytes]) -> None:
    for number, person in sorted(customers.items()):
        connection.execute(update(ALERTS).filter_by(number=number).values(customer=person))


def _read_unfiled_alerts(
    snapshot: ReadSnapshot,
) -> tuple[Sequence[Row[Any]], dict[bytes, tuple[bytes, ...]], set[bytes]]:
    """Return the oldest alerts without a case, the customer's accounts for each account, and the
    accounts with which their banks pay for many customers.
    """
    query = select(ALERTS).where(ALERTS.c.case_number.is_(None)).order_by(ALERTS.c.number)
    rows = snapshot.connection.execute(query.limit(BATCH_SIZE)).all()
    accounts = {row.account for row in rows if row.account is not None}
    banks = {row.bank for row in rows}
    pooled_accounts = {
        account for bank in banks for account in list_pooled_accounts(snapshot, bank)
    }
    customer_accounts = {account: list_customer_accounts(snapshot, account) for account in accounts}
    return rows, customer_accounts, pooled_accounts


def _file_alert_batch(
    connection: Connection,
    vault: Vault,
    rows: Sequence[Row[Any]],
    customers: Mapping[bytes, Sequence[bytes]],
    pooled_accounts: Collection[bytes],
    now_ms: int,
) -> int:
    """Add each alert to an open case or a new one, and return how many were filed."""
    for bank in sorted({row.bank for row in rows}):
        lock_access_log_head(connection, bank)
    # Read the alerts again under the lock, because another process may have filed some.
    number_filter = ALERTS.c.number.in_([row.number for row in rows])
    query = select(ALERTS).where(number_filter, ALERTS.c.case_number.is_(None))
    rows = connection.execute(query.order_by(ALERTS.c.number)).all()
    owners = lookup_account_owners(vault, list(customers))
    person_by_account = dict(zip(customers, owners, strict=True))
    for row in rows:
        is_sanctions = row.source == AlertSource.SANCTIONS
        deadline_ms = now_ms + (SANCTIONS_DEADLINE_MS if is_sanctions else DEADLINE_MS)
        # A pooled account pays for many parties, and each of them has a case of its own.
        is_pooled_party = is_sanctions and row.person and row.account in pooled_accounts
        account = None if is_pooled_party else row.account
        case = _find_case_with_capacity(connection, row, customers[account] if account else ())
        if case is None:
            known_person = person_by_account[account] if account else row.person
            person: PersonId = known_person or vault.get_or_create_person(BANK_PERSON_MARK)
            opened_event = NewEvent(EventKind.OPENED, now_ms, value=str(deadline_ms))
            key = create_case(connection, vault, row.bank, (account, person), opened_event)
        else:
            key = CaseKey(row.bank, case.number)
        statement = update(ALERTS).where(ALERTS.c.number == row.number)
        connection.execute(statement.values(case_number=key.number))
        announce(connection, Topic.RECORDS)
        alert_event = NewEvent(EventKind.ALERT, now_ms, alert=alert_id(row.key))
        append_event(connection, vault, key, alert_event)
        if order := _read_freeze_order(vault, row):
            append_event(connection, vault, key, order)
        if is_sanctions and case is not None and deadline_ms < case.deadline_ms:
            deadline_event = NewEvent(EventKind.DEADLINE, now_ms, value=str(deadline_ms))
            append_event(connection, vault, key, deadline_event)
    return len(rows)


def _read_freeze_order(vault: Vault, alert: Row[Any]) -> NewEvent | None:
    """Return who ordered the freeze that an alert reports, and why."""
    if alert.title != FREEZE_MATCH.list_name:
        return None
    (details,) = decrypt_alert_details(vault, [alert])
    if details is None or not details.author:
        return None
    kind, reason = EventKind.FREEZE_ORDERED, details.reasons[0]
    return NewEvent(kind, alert.raised_ms, details.author, alert=alert_id(alert.key), text=reason)


def _find_case_with_capacity(
    connection: Connection, alert: Row[Any], accounts: Sequence[bytes]
) -> Row[Any] | None:
    """Return the open case for an alert. Alerts without an account are grouped by person."""
    case = find_open_case(connection, alert.bank, accounts, alert.person)
    if case is None:
        return None
    count_query = select(func.count()).where(
        ALERTS.c.case_number == case.number, ALERTS.c.bank == alert.bank
    )
    alert_count = connection.scalar(count_query) or 0
    return case if alert_count < CASE_ALERTS_MAX else None
