"""Checks pending payments against their value dates and their `TillTm`.

The ledger knows a queued payment's times, but not its value date. If that date becomes a holiday,
the payment would expire as unfunded. The gateway therefore revokes it, after recording the missed
date, so that it is reported as TM01 and can be sent again.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import tzinfo
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.business_calendar import NO_CALENDAR
from tallystick.services.iso.messages.execution_dates import till_time, value_date
from tallystick.services.iso.messages.payment_status import NOT_FUNDED, Verdict
from tallystick.services.iso.messages.queue_terms import is_date_withdrawn, till_time_ms
from tallystick.services.iso.payment.amounts import get_currency
from tallystick.services.iso.payment.duplicate_check import CONCURRENT_LOOKUPS_MAX
from tallystick.services.iso.payment.network_rules import NetworkRules
from tallystick.services.iso.payment.payment_routes import PaymentWithRow
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import Lookup, Lookups, get_receipt

WARNING_MS: Final = 15 * 60_000
"""How long before its `TillTm` the sender is warned that a payment is still pending."""


@dataclass(frozen=True, slots=True)
class ValueDates:
    """Watches the dates of one account's pending payments."""

    rules: NetworkRules
    refusals: RefusalRecorder
    zone: tzinfo

    async def revoke_for_withdrawn_dates(
        self,
        payments: Sequence[PaymentWithRow],
        lookups: Lookups,
        now_ms: int,
    ) -> dict[bytes, Lookup]:
        """Revoke the payments that were queued for a date that is no longer a business day, and
        return their new outcomes by id. One that has expired since only gets its date recorded.
        """
        dates = {}
        with suppress(OperationalError):  # an unreadable calendar must not delay other statuses
            for row, message in payments:
                receipt, verdict = get_receipt(lookups[row.key]), get_id_status(lookups[row.key])
                earliest_ms = receipt.earliest_ms if receipt else 0
                if earliest_ms and (verdict.is_waiting or verdict.reason == NOT_FUNDED):
                    calendar = await self.rules.calendar(get_currency(message), since_ms=now_ms)
                    if calendar and is_date_withdrawn(message, earliest_ms, calendar, now_ms):
                        dates[row.key] = value_date(message)
        ids = list(await self.refusals.record_missed_dates(dates))
        outcomes: list[Lookup] = []
        for start in range(0, len(ids), CONCURRENT_LOOKUPS_MAX):
            batch = ids[start : start + CONCURRENT_LOOKUPS_MAX]
            outcomes += await asyncio.gather(*map(self.refusals.cancel, batch))
        return dict(zip(ids, outcomes, strict=True))

    async def add_deadline_warning(
        self, message: Message, verdict: Verdict, now_ms: int
    ) -> Verdict:
        """Add a warning to the status of a pending payment whose `TillTm` is near or has passed."""
        clock = till_time(message)
        if clock is None or not verdict.is_waiting:
            return verdict
        calendar = await self.rules.calendar(get_currency(message)) or NO_CALENDAR
        if now_ms < till_time_ms(message, clock, calendar, self.zone) - WARNING_MS:
            return verdict
        text = f"TillTm {clock} is near or has passed. {verdict.text}"
        return replace(verdict, text=text, is_warning=True)
