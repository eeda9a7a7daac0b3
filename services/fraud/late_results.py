"""Assesses the payments that the ledger held while this service was down.

Such an assessment releases a hold that only its absence caused. The ledger decides
that (`contracts.pause_control`), so the attester's key can lift no other hold.
"""

import math
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec.structs import replace
from sqlalchemy import Select, Table, exists, select

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import ATTESTER
from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import Assessment
from tallystick.services.compliance.alerts import AlertSide, AlertSource
from tallystick.services.compliance.cases.customer_freezes import find_frozen_payments
from tallystick.services.compliance.cases.freezes import find_role_holder
from tallystick.services.compliance.cases.pending_payments import (
    BankPayment,
    find_pending_hits,
    load_pending_payments,
    select_pending_legs,
)
from tallystick.services.database.cursor import decode_position, first_block_position
from tallystick.services.database.queries.name_lookup import lookup_account_bank
from tallystick.services.database.queries.protocol_upgrades import find_upgrade_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.fraud import NOTICES
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.fraud.monitoring.monitor import RuleMonitor, is_alert_of_rules
from tallystick.services.fraud.score_recorder import read_recorded_position
from tallystick.services.fraud.score_requests import ScoreRequestHandler
from tallystick.services.fraud.screening.enforcement import BATCH_SIZE, Submit, require_accepted
from tallystick.services.fraud.screening.pending_checks import describe_pending_payment
from tallystick.services.fraud.screening.screener import Screener
from tallystick.services.sql.changes import Topic

ACTIVITY: Final = "assessing held payments"
INTERVAL_S: Final = 1.0
RETRY_MS: Final = 60_000
"""Pause before a payment without a clear result, such as for a missing name, is screened again."""
LOOKBACK_BLOCKS: Final = 1_000
"""How far before a payment its assessment is sought. The ledger rejects a second one anyway."""


class _Batch(NamedTuple):
    bank: int
    digests: Sequence[bytes]
    position: int
    """Where the next batch continues."""


_NO_BATCH: Final = _Batch(0, (), -1)


class LateResults:
    """Attests the held payments of the attester's bank that have no assessment."""

    def __init__(
        self,
        screener: Screener,
        handler: ScoreRequestHandler,
        monitor: RuleMonitor,
        account: bytes,
        submit: Submit,
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._screener, self._handler, self._monitor = screener, handler, monitor
        self._account, self._submit, self._clock_ms = account, submit, clock_ms
        self._position = -1
        """Every held payment up to this position is assessed, or is in `_retry_ms`."""
        self._retry_ms: dict[bytes, int] = {}
        """When each payment without a clear result is due again, by digest, earliest first."""

    async def run(self) -> None:
        """Work until cancelled."""
        changes = self._screener.books.database.watch(Topic.SCORES, Topic.RECORDS)
        while True:
            try:
                while await self.run_round():
                    pass
                self._screener.set_error(ACTIVITY, "")
            except (OperationalError, Refused) as error:
                self._screener.set_error(ACTIVITY, str(error))
            await changes.wait(interval_s=INTERVAL_S)

    async def run_round(self) -> bool:
        """Handle a batch of payments, and return whether there was one."""
        books, now_ms = self._screener.books, self._clock_ms()
        earliest = islice(self._retry_ms.items(), BATCH_SIZE // 2)
        due_digests = [digest for digest, due_ms in earliest if due_ms <= now_ms]
        bank, digests, position = await books.run_query(self._read_next_batch, due_digests)
        unclear_digests, reasons = await self._assess_payments(bank, digests, now_ms)
        self._position = position
        for digest in (*due_digests, *digests):
            self._retry_ms.pop(digest, None)
        self._retry_ms |= dict.fromkeys(unclear_digests, now_ms + RETRY_MS)
        require_accepted(reasons, harmless=(RejectReason.ID_TAKEN,))
        return bool(digests or due_digests)

    async def _assess_payments(
        self, bank: int, digests: Sequence[bytes], now_ms: int
    ) -> tuple[list[bytes], list[RejectReason | None]]:
        """Attest the clear payments. Return the others' digests, and the attestations' reasons."""
        if not digests:
            return [], []
        books = self._screener.books
        unassessed, with_hits = await books.run_query(self._select_unassessed, bank, digests)
        payments = [payment for payment in unassessed if payment.digest not in with_hits]
        ids = [payment.id for payment in payments]
        frozen_ids = await books.run_query(find_frozen_payments, self._screener.vault, bank, ids)
        payments = [payment for payment in payments if payment.id not in frozen_ids]
        requests = [
            describe_pending_payment(bank, payment)._replace(is_late=True) for payment in payments
        ]
        results = await self._screener.screen(requests, now_ms, math.inf)
        if any(version.bank == bank for version in self._screener.attempted_versions):
            clear_digests = {digest for digest, result in results.items() if not result.is_hit}
            payments = [payment for payment in payments if payment.digest in clear_digests]
        findings = await books.run_query(self._read_recorded_findings, bank, payments)
        drafts = await self._handler.assess_held_payments(payments, results, findings, now_ms)
        reasons = await self._submit([replace(draft, witnesses=()) for draft in drafts])
        return [payment.digest for payment in set(unassessed).difference(payments)], reasons

    def _read_next_batch(self, snapshot: ReadSnapshot, due_digests: Sequence[bytes]) -> _Batch:
        """Return the due and the next new held payments, as far as the stream has recorded them."""
        connection, waits = snapshot.connection, snapshot.tables.waits.c
        if not connection.scalar(_select_has_pending(snapshot.tables.waits)):
            return _NO_BATCH
        since = find_upgrade_position(connection, snapshot.tables, lambda row: row.guards_pending)
        bank = None if since is None else lookup_account_bank(snapshot, self._account)
        if (
            since is None
            or bank is None
            or find_role_holder(snapshot, bank, ATTESTER) != self._account
        ):
            return _NO_BATCH
        query = select_pending_legs(snapshot.tables, bank).with_only_columns(
            waits.digest, waits.position
        )
        query = query.where(waits.leg == 0, waits.state == int(PendingState.REVIEW))
        recorded = read_recorded_position(connection)
        due_rows = connection.execute(query.where(waits.digest.in_(due_digests)))
        digests = [row.digest for row in due_rows if row.position <= recorded]
        query = query.where(waits.position.between(max(since, self._position + 1), recorded))
        rows = connection.execute(
            query.order_by(waits.position).limit(BATCH_SIZE - len(digests))
        ).all()
        position = rows[-1].position if rows else min(snapshot.last_position, recorded)
        return _Batch(bank, digests + [row.digest for row in rows], position)

    def _select_unassessed(
        self, snapshot: ReadSnapshot, bank: int, digests: Sequence[bytes]
    ) -> tuple[list[BankPayment], set[bytes]]:
        """Return the payments that this service has not attested, and the digests with a hit."""
        if not (payments := load_pending_payments(snapshot, bank, digests)):
            return [], set()
        columns = snapshot.tables.controls.attestations.c
        first_height = max(0, decode_position(payments[0].position).height - LOOKBACK_BLOCKS)
        query = select(columns.digest_end).where(
            columns.service == self._account,
            columns.position >= first_block_position(first_height),
            columns.digest_end.in_([id_suffix(digest) for digest in digests]),
        )
        attested = set(snapshot.connection.scalars(query))
        payments = [payment for payment in payments if id_suffix(payment.digest) not in attested]
        hits = find_pending_hits(snapshot, bank, [payment.digest for payment in payments])
        return payments, {digest for digest in hits if set(hits[digest].values()) != {"cleared"}}

    def _read_recorded_findings(
        self, snapshot: ReadSnapshot, bank: int, payments: Sequence[BankPayment]
    ) -> dict[TxDigest, Assessment]:
        """Return each payment's score at its position, and whether a rule would have held it there.

        The attempt itself has since changed the history, for example by ending a dormancy.
        """
        rule_set = self._monitor.active.get(bank)
        alerting = (
            [rule.name for rule in rule_set.rules if rule.action != "hold"] if rule_set else []
        )
        positions = [payment.position for payment in payments]
        alerts_query = select(ALERTS.c.key, ALERTS.c.position).where(
            ALERTS.c.source == AlertSource.RULE.value,
            ALERTS.c.position.in_(positions),
            ALERTS.c.side == AlertSide.OUTGOING.value,
        )
        held = {
            position
            for key, position in snapshot.connection.execute(alerts_query)
            if not is_alert_of_rules(key, bank, position, alerting)
        }
        query = select(NOTICES.c.position, NOTICES.c.score).where(NOTICES.c.position.in_(positions))
        scores = {row.position: row.score for row in snapshot.connection.execute(query)}
        return {
            TxDigest(item.digest): Assessment(
                scores.get(item.position), None, item.position in held
            )
            for item in payments
        }


@lru_cache(maxsize=2)
def _select_has_pending(waits: Table) -> Select[Any]:
    return select(exists().where(waits.c.ended.is_(None)))
