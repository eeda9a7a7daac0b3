"""Submits stored, signed payments to the nodes, and converts the results to payment statuses."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.duplicate_check import (
    DuplicateCheck,
    status_for_outcome,
)
from tallystick.services.iso.ledger_status import LedgerStatus
from tallystick.services.iso.payment_routes import Paid, Report, Verdicts
from tallystick.services.iso.payment_status import (
    OPEN,
    TOO_LATE,
    Verdict,
    refused,
    waiting,
)
from tallystick.services.iso.refusal_markers import Refusals
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Expired, ReceiptOutcome, Rejected
from tallystick.wallet.core.signed_transaction import Signed, unseal
from tallystick.wallet.errors import NotAccepted, WalletError

SUBMIT_TIMEOUT_S: Final = 30.0
"""How long one submission waits for outcomes. Payments without one are retried later."""
REPORT_INTERVAL_S: Final = 0.5
"""Interval at which known outcomes are reported while others are still pending."""

_NOT_AUTHORISED: Final = (RejectReason.UNKNOWN_ACCOUNT, RejectReason.WRONG_KEYS)
"""A transaction that is rejected for one of these reasons does not use its id."""


@dataclass(frozen=True, slots=True)
class PaymentSubmitter:
    """Submits the payments of one account."""

    wallet: Wallet
    before: DuplicateCheck
    refusals: Refusals
    statuses: LedgerStatus
    database: Database
    give_up_ms: int
    """The age at which a payment that has not reached the ledger is rejected."""

    async def submit(
        self, payments: Sequence[Paid], report: Report, is_repeat: bool = False
    ) -> None:
        """Submit stored, signed payments, and report each outcome as soon as it is known."""
        if not payments:
            return
        signed = await asyncio.to_thread(self._unsealed, payments)
        ends: dict[int, ReceiptOutcome | WalletError] = {}
        sending = asyncio.create_task(
            self.wallet.submit_many(
                signed,
                sent_before=frozenset(range(len(signed)) if is_repeat else ()),
                timeout_s=SUBMIT_TIMEOUT_S,
                ended=ends.__setitem__,
                wait="ordered",
            )
        )
        try:
            while ends or not sending.done():
                await asyncio.wait([sending], timeout=REPORT_INTERVAL_S)
                some = [(payments[position], end) for position, end in ends.items()]
                ends.clear()
                report(await self._outcomes(some))
            sending.result()
        finally:
            sending.cancel()

    def _unsealed(self, payments: Sequence[Paid]) -> list[Signed]:
        return [unseal(row.signed or b"", self.wallet.digester) for row, _ in payments]

    async def _outcomes(
        self, ends: Sequence[tuple[Paid, ReceiptOutcome | WalletError]]
    ) -> Verdicts:
        """Convert the results of submitted transactions to payment statuses."""
        verdicts: Verdicts = {}
        taken, abandoned = [], []
        for paid, end in ends:
            row, _ = paid
            reason = end.reason if isinstance(end, Rejected) else None
            is_void = reason in _NOT_AUTHORISED or (isinstance(end, Expired) and not end.receipt)
            if (is_void or isinstance(end, NotAccepted)) and self.is_late(row):
                abandoned.append(paid)
            elif isinstance(end, Held):
                verdicts[row.number] = waiting(end.outcome.reason)
            elif isinstance(end, WalletError):
                text = f"The outcome is not known yet: {end.sentence}"
                verdicts[row.number] = Verdict(OPEN, None, text)
            elif is_void:
                now_ms = self.wallet.now_ms()
                await self.database.keep(store.unsign, row.number, row.signed or b"", now_ms)
                text = (
                    "The ledger did not execute the payment. It will be signed and submitted again."
                )
                verdicts[row.number] = Verdict(OPEN, None, text)
            elif reason is RejectReason.ID_TAKEN:
                taken.append(paid)
            else:
                verdicts[row.number] = status_for_outcome(end)
        too_late = refused(TOO_LATE, "The payment did not reach the ledger in time.")
        used = await self.refusals.refuse({row.key: too_late for row, _ in abandoned})
        used |= await self.before.among([row.key for row, _ in taken])
        shown = [paid for paid in (*abandoned, *taken) if paid[0].key in used]
        return verdicts | await self.statuses.verdicts(shown, used)

    def is_late(self, row: store.Row) -> bool:
        """Return whether a payment that cannot reach the ledger should now be rejected."""
        return self.wallet.now_ms() - row.came_ms > self.give_up_ms
