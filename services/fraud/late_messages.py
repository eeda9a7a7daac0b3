"""Monitors incoming payments whose message arrives after they were scored, as after a restore.

Only the message names the customer. Once it is stored, that customer's history is rebuilt from the
books, and the rules are applied again from the payment on. Both steps are idempotent, so every
instance that becomes active repairs its own history.
"""

from asyncio import sleep
from collections.abc import Callable, Sequence
from itertools import islice
from time import monotonic
from typing import Any, Final

from msgspec.structs import replace
from sqlalchemy import Connection, select, update
from sqlalchemy.dialects import postgresql, sqlite

from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.services.compliance.alerts import NewAlert, raise_alerts
from tallystick.services.database.queries.customers import BankCustomer, iter_customer_entries
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.customer_payments import load_customer_payments
from tallystick.services.database.tables.fraud import LATE_MESSAGES
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import UNSPECIFIED, ObservedPayment, Party
from tallystick.services.fraud.payment_source import fetch_payments_by_id
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

POLL_INTERVAL_S: Final = 5.0
ROUND_S: Final = 1.0
"""The time after which a round yields to the stream of new payments."""
WAIT_MS_MAX: Final = 30 * DAY_MS
"""How long a message is expected. The gateway requests it for seven days."""
PAYMENTS_MAX: Final = 10_000
"""Maximum number of a customer's other payments that are read again. The newest are used."""


def expect_messages(
    connection: Connection, payments: Sequence[ObservedPayment], now_ms: int
) -> None:
    """Record those of these payments without a message that went to the bank of the gateway."""
    bank = connection.scalar(select(GATEWAY.c.bank)) if payments else None
    rows = [
        {"position": payment.position, "id": payment.missing_message, "payer": payment.payer}
        for payment in payments
        if payment.payee_bank == bank
    ]
    if rows:
        dialect = postgresql if connection.dialect.name == "postgresql" else sqlite
        statement = dialect.insert(LATE_MESSAGES).values(time_ms=now_ms)
        connection.execute(statement.on_conflict_do_nothing(), rows)


class LateMessageMonitor:
    """Repairs a scorer's history, which must not advance during a round."""

    def __init__(
        self, books: Books, scorer: PaymentScorer, monitor: RuleMonitor, vault: Vault | None
    ) -> None:
        self._books, self._scorer, self._monitor, self._vault = books, scorer, monitor, vault
        self._repaired: set[int] = set()
        self._due_s = 0.0

    @property
    def is_due(self) -> bool:
        """Whether it is time for the next round."""
        return monotonic() >= self._due_s

    async def run_round(self, fence: Callable[[Connection], None]) -> int:
        """Process the messages that have arrived, and return the number of new alerts."""
        started_s, alert_count = monotonic(), 0
        self._due_s = started_s + POLL_INTERVAL_S
        for rows in await self._books.database.read(self._list_arrivals):
            alerts = await self._repair_history(rows)
            positions = [row.position for row in rows]
            alert_count += await self._books.database.write(self._store, fence, alerts, positions)
            self._repaired.update(positions)
            if monotonic() > started_s + ROUND_S:
                break
        return alert_count

    def _list_arrivals(self, connection: Connection) -> list[list[Any]]:
        """Return the rows that now have a message, grouped by customer, unmonitored ones first."""
        query = select(LATE_MESSAGES).where(LATE_MESSAGES.c.time_ms > unix_ms() - WAIT_MS_MAX)
        query = query.where(LATE_MESSAGES.c.position <= self._scorer.history.position)
        rows = [row for row in connection.execute(query) if row.position not in self._repaired]
        messages = load_customer_payments(connection, [row.id for row in rows])
        groups: dict[bytes, list[Any]] = {}
        for row in sorted(rows, key=lambda row: bool(row.is_monitored)):
            if message := messages.get((row.id, row.payer)):
                groups.setdefault(message.person or b"", []).append(row)
        return list(groups.values())

    async def _repair_history(self, rows: Sequence[Any]) -> list[NewAlert]:
        keys, payments, is_complete = await self._books.run_query(_load_history, rows)
        live_history, history, monitor = self._scorer.history, PaymentHistory(), RuleMonitor()
        history.started_ms, monitor.active = live_history.started_ms, self._monitor.active
        first = min((row.position for row in rows if not row.is_monitored), default=None)
        for payment in map(self._scorer.settings.current.apply, payments):
            if payment.position > live_history.position:
                break
            by_party = payment.between_parties()
            if first is not None and payment.position >= first:
                # The other party's history is incomplete here, so its bank's rules must not run.
                bank = payment.bank if by_party.payer in keys else UNSPECIFIED
                payee_bank = payment.payee_bank if by_party.payee in keys else UNSPECIFIED
                monitor.queue_alerts(history, replace(payment, bank=bank, payee_bank=payee_bank))
            history.record_payment(by_party)
            await sleep(0)
        if is_complete:
            live_history.adopt_activities(history, keys)
        return [alert for alert in monitor.drain_alerts() if alert.bank != UNSPECIFIED]

    def _store(
        self,
        connection: Connection,
        fence: Callable[[Connection], None],
        alerts: Sequence[NewAlert],
        positions: Sequence[int],
    ) -> int:
        fence(connection)
        for batch in batched(positions):
            statement = update(LATE_MESSAGES).where(LATE_MESSAGES.c.position.in_(batch))
            connection.execute(statement.values(is_monitored=True))
        return raise_alerts(connection, alerts, self._vault)


def _load_history(
    snapshot: ReadSnapshot, rows: Sequence[Any]
) -> tuple[tuple[bytes, ...], list[ObservedPayment], bool]:
    """Return the keys of these payments' payee, the payee's payments, and whether that is all."""
    ids, positions = [row.id for row in rows], {row.position for row in rows}
    keys, bank = set[bytes](), UNSPECIFIED
    for payment in fetch_payments_by_id(snapshot, ids):
        party = payment.payee_party or Party(payment.payee, payment.payee)
        if payment.position in positions and party.is_customer:
            keys, bank = keys | {party.key, *party.linked}, payment.payee_bank
    people = {key for key in keys if len(key) == ID_BYTES}
    customer = BankCustomer(bank, tuple(keys - people), tuple(people))
    entries = list(islice(iter_customer_entries(snapshot, customer), PAYMENTS_MAX))
    payments = fetch_payments_by_id(snapshot, ids + [entry.id for entry in entries])
    return tuple(keys), payments, len(entries) < PAYMENTS_MAX
