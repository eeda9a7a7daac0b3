"""Lets an RJCT reach the hub only if the customer may be refunded.

It has a failed payment's names screened, and gathers the facts for `status.refunds`.
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeAlias

from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.xml_element import Amount
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.restores.dormant_hits import wake_hits
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.compliance.stops import gates
from tallystick.services.compliance.stops.signatures import LogSignatures
from tallystick.services.compliance.stops.transfers import list_attempts_up_to
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.messages.execution_dates import value_date
from tallystick.services.iso.messages.payment_status import (
    BLOCKED,
    Verdict,
    recorded_rejection_status,
)
from tallystick.services.iso.screening.block_coverage import Coverage, CoverageCheck, Failure
from tallystick.services.iso.screening.missing_results import MissingResults, find_missing_results
from tallystick.services.iso.screening.screener import MessageScreening
from tallystick.services.iso.status.refunds import (
    Screening,
    apply_cover_rule,
    decide_refund,
    implies_refund,
)
from tallystick.services.iso.store import message_store, withheld_rejections
from tallystick.services.iso.store.message_store import MessageRow
from tallystick.services.iso.store.withheld_rejections import PeerRefusal
from tallystick.services.personal_data.vault import Vault

INSTANT_WAIT_S: Final = 0.5
"""How long a failed instant payment waits for screening or the books before it gets BLCK."""

StoredPayment: TypeAlias = tuple[MessageRow, Message | None]
"""The message is None if it is erased or corrupt."""


@dataclass(frozen=True, slots=True)
class RefundGate:
    """Decides about the failed payments of one gateway. Statuses are by message number."""

    screening: MessageScreening
    books: Books
    vault: Vault
    bank: int
    payer: bytes
    coverage: CoverageCheck
    resolve_amount: Callable[[Message], Amount | Verdict]

    async def screen_rejected(
        self, payments: Sequence[tuple[MessageRow, Message]], verdicts: dict[int, Verdict]
    ) -> dict[int, Verdict]:
        """Like `withhold`, but also have the refused messages screened, which get no status."""
        verdicts = await self.withhold(payments, verdicts)
        await self.screening.report_attempts(self.payer, payments, verdicts)
        return verdicts

    async def withhold(
        self,
        payments: Iterable[StoredPayment],
        verdicts: dict[int, Verdict],
        is_repeat: bool = False,
    ) -> dict[int, Verdict]:
        """Return the statuses to report in place of these.

        With `is_repeat`, they were reported before, and wait for neither screening nor the books.
        """
        payments = [payment for payment in payments if payment[0].number in verdicts]
        verdicts = verdicts | {
            row.number: apply_cover_rule(verdicts[row.number], message)
            for row, message in payments
            if message
        }
        failed = [payment for payment in payments if implies_refund(verdicts[payment[0].number])]
        if failed:
            verdicts |= await self.decide_refunds(failed, verdicts, is_repeat)
        return verdicts

    async def decide_refunds(
        self,
        payments: Sequence[StoredPayment],
        verdicts: Mapping[int, Verdict],
        is_repeat: bool = False,
    ) -> dict[int, Verdict]:
        """Return RJCT, BLCK or PDNG for each of these failed payments."""
        rejections = {row.key: verdicts[row.number] for row, _ in payments}
        unscreened = set() if is_repeat else await self._screen(payments, rejections)
        coverage = {} if is_repeat else await self._check_coverage(payments, rejections)
        unscreened |= {id_ for id_ in coverage if coverage[id_] is Coverage.BEHIND}
        # A result is stored with its hits, and an outcome with its block, so those are read last.
        findings = await self._read_findings(rejections, unscreened)
        refusals = await self.books.database.read(withheld_rejections.read_refusals, [*rejections])
        statuses = {}
        for row, message in payments:
            rejection = _name_originator(rejections[row.key], refusals.get(row.key))
            is_instant = self._is_instant(row, message)
            finding = findings[row.key]._replace(is_in_gap=coverage.get(row.key) is Coverage.GAP)
            status = decide_refund(rejection, finding, is_instant)
            if status is rejection and finding.unreleased:
                write = self.books.database.write_durably
                if not await write(self._claim_release, finding.unreleased):
                    status = decide_refund(rejection, Screening(is_screened=False), is_instant)
            statuses[row.number] = status
            if is_instant and statuses[row.number].status == BLOCKED:
                self.screening.debtors.may_have_stops = True  # even if `instant` is off by now
        return statuses

    async def suspend_blocked_messages(self, rows: Sequence[MessageRow], recheck_ms: int) -> None:
        """Schedule messages that have BLCK for `recheck_ms`, unless only officers can change it."""
        keys = [row.key for row in rows]

        def suspend(connection: Connection, findings: Mapping[bytes, Screening]) -> None:
            # This locks the rows, so a decision is either visible below or makes them due later.
            message_store.reschedule(connection, [row.number for row in rows], recheck_ms)
            hits = gates.read_payment_hits(connection, self.payer, keys)
            for row in rows:
                finding = findings[row.key]
                is_uncleared = any(hit.state != "cleared" for hit in hits[row.key])
                if is_uncleared or finding.is_seized or finding.is_blocked:
                    withheld_rejections.suspend_message(connection, row.number)

        await self.books.database.write(suspend, await self._read_findings(keys, ()))
        # A lift takes no lock, so `PendingWatch` may have seen it just before the suspension.
        findings = await self._read_findings(keys, ())
        if released := [row.number for row in rows if not findings[row.key].awaits_officers]:
            await self.books.database.write(message_store.reschedule, released, recheck_ms)

    async def needs_message(self, id_: bytes) -> bool:
        """Return whether a failed payment must be resent before it can be refunded."""
        return (
            await self._has_lists() or (await self._read_findings([id_], ()))[id_].awaits_officers
        )

    async def _has_lists(self) -> bool:
        return bool(await self.books.database.read(list_versions, self.bank))

    async def _check_coverage(
        self, payments: Sequence[StoredPayment], rejections: Mapping[bytes, Verdict]
    ) -> dict[bytes, Coverage]:
        """Wait for the books. A bank without lists has no hits that a restore could lose."""
        if not await self._has_lists():
            return {}
        failures = {
            row.key: self._describe_failure(row, message, rejections[row.key])
            for row, message in payments
        }
        return await self.coverage.wait_for_coverage(failures, self._choose_timeout_s(payments))

    def _describe_failure(
        self, row: MessageRow, message: Message | None, rejection: Verdict
    ) -> Failure:
        is_later_attempt = len(list_attempts_up_to(row.key)) > 1
        may_be_ordered = is_later_attempt or not rejection.is_from_marker
        failure = Failure(may_be_ordered, is_resolved=row.is_resolved_as_paid is False)
        if message is not None and not message.payment_faults:
            amount = self.resolve_amount(message)
            if isinstance(amount, Amount):
                return failure._replace(value_date=value_date(message), amount=amount)
        return failure

    def _choose_timeout_s(self, payments: Sequence[StoredPayment]) -> float:
        is_urgent = any(self._is_instant(*payment) for payment in payments)
        return INSTANT_WAIT_S if is_urgent else math.inf

    async def _screen(
        self, payments: Sequence[StoredPayment], rejections: Mapping[bytes, Verdict]
    ) -> set[bytes]:
        """Have the payments without a result or a hit screened. Return the ids that lack one."""
        missing = await self._find_missing_results(rejections)
        if not (ids := missing.unrequested | missing.pending):
            return ids
        findings = await self._read_findings(ids, ids)
        awaited_ids = {id_ for id_ in ids if not findings[id_].is_stopped}
        awaited = [
            (row, message) for row, message in payments if message and row.key in awaited_ids
        ]
        if new := [payment for payment in awaited if payment[0].key in missing.unrequested]:
            await self.books.database.write_durably(self._add_requests, new, rejections)
        timeout_s = self._choose_timeout_s(payments)
        await self.screening.wait_for_results(self.payer, [row for row, _ in awaited], timeout_s)
        missing = await self._find_missing_results(rejections)
        return missing.unrequested | missing.pending

    def _add_requests(
        self,
        connection: Connection,
        payments: Sequence[tuple[MessageRow, Message]],
        rejections: Mapping[bytes, Verdict],
    ) -> None:
        """Request screening, unless the worker or a status request has just done so."""
        withheld_rejections.lock_messages(connection, [row.number for row, _ in payments])
        missing = find_missing_results(connection, self.vault, self.bank, self.payer, rejections)
        new = [payment for payment in payments if payment[0].key in missing.unrequested]
        self.screening.replace_attempts(connection, self.payer, new)

    async def _find_missing_results(self, rejections: Mapping[bytes, Verdict]) -> MissingResults:
        return await self.books.database.read(
            find_missing_results, self.vault, self.bank, self.payer, rejections
        )

    async def _read_findings(
        self, ids: Collection[bytes], unscreened: Collection[bytes]
    ) -> dict[bytes, Screening]:
        read = self.books.database.read
        hits = await read(gates.read_payment_hits, self.payer, ids)
        if dormant := {hit.id for group in hits.values() for hit in group if hit.is_dormant}:
            await self.books.database.write(wake_hits, self.vault, self.bank, dormant, unix_ms())
        await self.screening.report_unpaid(self.payer, [id_ for id_ in ids if hits[id_]])
        cleared = {hit.id for group in hits.values() for hit in group if hit.state == "cleared"}
        if cleared:
            cleared -= await read(LogSignatures(self.vault).find_unsigned_hits, self.bank, cleared)
        return {
            id_: Screening(
                is_screened=id_ not in unscreened and not facts.is_in_doubt,
                has_open_hit=any(
                    hit.state != "confirmed" and hit.id not in cleared for hit in hits[id_]
                ),
                has_confirmed_hit=facts.has_confirmed_hit,
                is_seized=facts.is_seized,
                has_lost_hit=facts.has_lost_hit,
                is_blocked=facts.is_blocked,
                unreleased=facts.unreleased,
            )
            for id_, facts in (await self._read_refund_facts(hits)).items()
        }

    async def _read_refund_facts(
        self, hits: Mapping[bytes, Sequence[gates.PaymentHit]]
    ) -> dict[bytes, gates.RefundFacts]:
        def read_facts(snapshot: ReadSnapshot) -> dict[bytes, gates.RefundFacts]:
            snapshot = replace(snapshot, vault=self.vault)
            return gates.read_refund_facts(snapshot, self.bank, self.payer, hits)

        try:
            return await self.books.run_query(read_facts)
        except Refused:  # the books are not ready
            is_in_doubt = any(hits.values()) or await self._has_lists()
            return {
                id_: gates.RefundFacts(
                    any(hit.state == "confirmed" for hit in hits[id_]), is_in_doubt=is_in_doubt
                )
                for id_ in hits
            }

    def _claim_release(self, connection: Connection, digests: Sequence[bytes]) -> bool:
        snapshot = replace(self.books.open_snapshot(connection), vault=self.vault)
        return gates.claim_release(snapshot, self.bank, digests, unix_ms())

    def _is_instant(self, row: MessageRow, message: Message | None) -> bool:
        return message is not None and self.screening.is_instant(row, message)


def _name_originator(rejection: Verdict, refusal: PeerRefusal | None) -> Verdict:
    """Name the payee's bank, unless another rejection, such as a recall, has taken the id first."""
    if refusal is None or refusal.code != rejection.reason:
        return rejection
    if rejection == recorded_rejection_status(refusal.code):
        rejection = replace(rejection, text="The payee's bank refused the payment.")
    return replace(rejection, originator=refusal.bank)
