"""Screens payments before they are ordered.

Names, decisions and the versions of the lists are read from the database for every request, so a
new payee, a cleared hit or an import applies to the next payment. Only matching is cached.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

import structlog
from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.compliance.screening.hits import BlockedPayment, ScreenedParty
from tallystick.services.books.compliance.screening.lists import (
    ListVersion,
    list_set_digest,
    list_versions,
)
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.fraud.screening.bank_parties import PaymentToScreen, read_payment_parties
from tallystick.services.fraud.screening.hit_alerts import Finding, is_cleared, record_findings
from tallystick.services.fraud.screening.loaded_lists import LoadedLists, load_lists
from tallystick.services.fraud.screening.metrics import ScreeningStatus
from tallystick.services.personal_data.vault import Vault

UNRECORDED_MAX: Final = 10_000
"""Maximum number of findings that wait for the database. No further hit is attested beyond it."""

log = structlog.get_logger("fraud")


class ScreeningResult(NamedTuple):
    """The result for one payment."""

    is_hit: bool
    lists: bytes
    """The digest of the lists that were used."""


class Screener:
    """Holds every bank's lists in force, and screens the banks' payments against them."""

    def __init__(self, books: Books, vault: Vault, threshold: int) -> None:
        self.books, self.vault = books, vault
        self.lists: dict[int, LoadedLists] = {}
        self.status = ScreeningStatus()
        self._threshold = threshold
        self._unrecorded: list[tuple[Finding, int]] = []
        self._recording = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    async def reload_lists(self) -> None:
        """Load the lists that have changed. A bank whose lists fail to load keeps its old ones,
        which still find hits but clear no payment.
        """
        self.status.lists = await self.books.database.read(list_versions)
        by_bank: dict[int, list[ListVersion]] = defaultdict(list)
        for version in self.status.lists:
            by_bank[version.bank].append(version)
        self.lists = {
            bank: bank_lists for bank, bank_lists in self.lists.items() if bank in by_bank
        }
        errors = []
        for bank, versions in by_bank.items():
            if restored := [version.name for version in versions if version.needs_import]:
                errors.append(f"bank {bank}: import {', '.join(restored)} again after the restore")
            digest = list_set_digest(versions)
            if bank in self.lists and self.lists[bank].digest == digest:
                continue
            shared = next(
                (bank_lists for bank_lists in self.lists.values() if bank_lists.digest == digest),
                None,
            )
            try:
                loaded = shared or await load_lists(self.books.database, versions, self._threshold)
            except OperationalError as error:
                errors.append(f"bank {bank}: {error}")
                continue
            self.lists[bank] = loaded
            log.info(
                "sanctions lists loaded", bank=bank, lists=[version.name for version in versions]
            )
        self.set_error("loading lists", "; ".join(errors))

    async def screen(
        self, payments: Sequence[PaymentToScreen], now_ms: int, deadline_s: float
    ) -> dict[bytes, ScreeningResult]:
        """Return the result for each payment by its digest.

        A payment has no result if its bank has no list, if the database fails, or if the monotonic
        clock passes `deadline_s` first. It is reported as clear only if it was screened against the
        lists that are in force now.
        """
        results: dict[bytes, ScreeningResult] = {}
        for bank in {payment.bank for payment in payments} & self.lists.keys():
            bank_payments = [payment for payment in payments if payment.bank == bank]
            try:
                bank_results = await self._screen_for_bank(bank, bank_payments, now_ms, deadline_s)
                self.set_error("screening payments", "")
            except (OperationalError, Refused) as error:
                bank_results = {}
                self.set_error("screening payments", str(error))
            self.status.payments.update(
                completed=len(bank_results), incomplete=len(bank_payments) - len(bank_results)
            )
            results |= bank_results
        if any(result.is_hit for result in results.values()):
            # A late answer counts as none and could let the payment pass, so a slow write finishes
            # in the background.
            task = asyncio.create_task(self.flush_findings_or_log())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            await asyncio.wait([task], timeout=max(0, deadline_s - time.monotonic()))
        return results

    async def record(self) -> None:
        """Store the findings of attested hits. If that fails, they are kept for the next call."""
        async with self._recording:
            if pending := list(self._unrecorded):

                def write_findings(connection: Connection) -> None:
                    for finding, now_ms in pending:
                        record_findings(connection, self.vault, [finding], now_ms)

                await self.books.database.write_durably(write_findings)
                del self._unrecorded[: len(pending)]
            self.set_error("recording hits", "")

    def set_error(self, activity: str, error: str) -> None:
        """Record an activity's current error, or that it has none, and log each new error once."""
        if not error:
            self.status.errors.pop(activity, None)
        elif self.status.errors.get(activity) != error:
            self.status.errors[activity] = error
            log.error("sanctions screening failed", activity=activity, why=error)

    async def flush_findings_or_log(self) -> None:
        """Call `record`, and log its error instead of raising it."""
        try:
            await self.record()
        except (OperationalError, Refused) as error:
            self.set_error("recording hits", str(error))

    async def _screen_for_bank(
        self, bank: int, payments: Sequence[PaymentToScreen], now_ms: int, deadline_s: float
    ) -> dict[bytes, ScreeningResult]:
        if (lists := self.lists.get(bank)) is None:
            return {}

        def read_parties_and_lists(
            snapshot: ReadSnapshot,
        ) -> tuple[list[list[ScreenedParty]], list[ListVersion]]:
            parties = read_payment_parties(snapshot, self.vault, bank, payments)
            return parties, list_versions(snapshot.connection, bank)

        parties, in_force = await self.books.ask(read_parties_and_lists)
        findings: list[Finding] = []
        screened = []
        for payment, payment_parties in zip(payments, parties, strict=True):
            blocked = BlockedPayment(
                payment.digest,
                payment.payer,
                payment.id,
                payment.asset,
                payment.amount_minor,
                now_ms,
            )
            findings += [
                Finding(bank, party, matches, payment.payer, blocked)
                for party in lists.expand_text(payment_parties)
                if (matches := lists.matches(party))
            ]
            screened.append(payment.digest)
            if time.monotonic() > deadline_s:
                break
        if findings:
            findings = await self.books.database.read(self._filter_uncleared, findings)
        hit_digests = {finding.outgoing.digest for finding in findings if finding.outgoing}
        if len(self._unrecorded) < UNRECORDED_MAX:
            self._unrecorded += [(finding, now_ms) for finding in findings]
        else:
            screened = [digest for digest in screened if digest not in hit_digests]
        if not lists.is_current(in_force):
            screened = [digest for digest in screened if digest in hit_digests]
        return {digest: ScreeningResult(digest in hit_digests, lists.digest) for digest in screened}

    def _filter_uncleared(self, connection: Connection, findings: list[Finding]) -> list[Finding]:
        return [finding for finding in findings if not is_cleared(connection, self.vault, finding)]
