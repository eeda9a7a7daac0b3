"""Monitors incoming payments whose message arrives after they were scored, as after a restore.

Only the message names the customer. Once it is stored, that customer's history is rebuilt from the
books, and the rules are applied again from the payment on. The repair and its alerts are written
together.
"""

from asyncio import sleep
from collections.abc import Sequence
from itertools import islice
from time import monotonic
from typing import Any, Final

from msgspec.structs import replace
from sqlalchemy import Connection, func, select, update

from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS
from tallystick.services.compliance.alerts import NewAlert, raise_alerts
from tallystick.services.database.queries.customers import BankCustomer, iter_customer_entries
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.database.tables.fraud import LATE_MESSAGES
from tallystick.services.fraud.activities import MemoryActivities
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.history_store.heads import Head
from tallystick.services.fraud.history_store.stored_history import Step, StoredHistory
from tallystick.services.fraud.monitoring.monitor import RuleMonitor
from tallystick.services.fraud.payment_record import UNSPECIFIED, ObservedPayment, Party
from tallystick.services.fraud.payment_source import fetch_payments_by_id
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import Vault

POLL_INTERVAL_S: Final = 5.0
ROUND_S: Final = 1.0
"""The time after which a round yields to the stream of new payments."""
WAIT_MS_MAX: Final = 30 * DAY_MS
"""How long a message is expected. The gateway requests it for seven days."""
ARRIVALS_MAX: Final = 1_000
"""Maximum number of messages that a round reads."""
PAYMENTS_MAX: Final = 10_000
"""Maximum number of a customer's other payments that are read again. The newest are used."""


class LateMessageMonitor:
    """Repairs a scorer's history, which must not advance during a round."""

    def __init__(
        self, books: Books, scorer: PaymentScorer, monitor: RuleMonitor, vault: Vault | None
    ) -> None:
        self._books, self._scorer, self._monitor, self._vault = books, scorer, monitor, vault
        self._due_s = 0.0

    @property
    def is_due(self) -> bool:
        """Whether it is time for the next round."""
        return monotonic() >= self._due_s

    async def run_round(self, stored: StoredHistory, fence: Step) -> int:
        """Process the messages that have arrived, and return the number of new alerts.

        The results of all payments in the history must have been written.
        """
        groups = await self._books.database.read(_list_arrivals, stored.head)
        started_s = monotonic()
        self._due_s = started_s + POLL_INTERVAL_S
        alerts, positions, alert_count = list[NewAlert](), list[int](), 0
        for rows in groups:
            alerts += await self._repair_history(rows)
            positions += [row.position for row in rows]
            if monotonic() > started_s + ROUND_S:
                break

        def write_results(connection: Connection) -> None:
            nonlocal alert_count
            statement = update(LATE_MESSAGES).where(LATE_MESSAGES.c.position.in_(positions))
            values = {"is_monitored": True, "repaired_history": stored.head.number}
            connection.execute(statement.values(values))
            alert_count = raise_alerts(connection, alerts, self._vault)

        if positions:
            await stored.write(fence, write_results)
        return alert_count

    async def _repair_history(self, rows: Sequence[Any]) -> list[NewAlert]:
        keys, payments, is_complete = await self._books.run_query(_load_history, rows)
        live_history, activities = self._scorer.history, MemoryActivities()
        history, monitor = PaymentHistory(activities), RuleMonitor()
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
            await live_history.adopt_activities(activities, keys)
        return [alert for alert in monitor.drain_alerts() if alert.bank != UNSPECIFIED]


def _list_arrivals(connection: Connection, head: Head) -> list[list[Any]]:
    """Return rows that now have a message, grouped by customer, unmonitored ones first."""
    late, messages = LATE_MESSAGES.c, CUSTOMER_PAYMENTS.c
    query = (
        select(LATE_MESSAGES, messages.person)
        .join(CUSTOMER_PAYMENTS, (messages.id == late.id) & (messages.payer == late.payer))
        .where(late.time_ms > unix_ms() - WAIT_MS_MAX, late.position <= head.position)
        .where(func.coalesce(late.repaired_history, 0) < head.number)
        .order_by(late.is_monitored.is_not(None), messages.person, late.position)
    )
    groups: dict[bytes | None, list[Any]] = {}
    for row in connection.execute(query.limit(ARRIVALS_MAX)):
        groups.setdefault(row.person, []).append(row)
    return list(groups.values())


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
