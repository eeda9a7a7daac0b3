"""Records the gateway's payment rejections on the ledger, so that restoring the gateway's database
from a backup cannot undo them.

Before the gateway reports RJCT or CNCL for a payment that the ledger has not seen, it uses up the
payment's id with a marker transaction (`wallet.core.marker_transactions`). If a payment with that
id is still in flight, for example from a process whose database was lost, the ledger decides which
comes first.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import date
from typing import Final

from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso.messages.payment_status import DATE_WITHDRAWN, RECALLED, Verdict
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.pending_cancellation import PendingCanceller
from tallystick.services.iso.status.comparison import get_id_status
from tallystick.services.iso.status.lookups import (
    Lookup,
    MarkerUse,
    PaymentUse,
    Unavailable,
    Unknown,
    Unused,
    get_note,
)
from tallystick.services.iso.status.markers import Marker, MissedDate, Refusal
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.marker_transactions import build_marker
from tallystick.wallet.core.outcomes import Interim, Outcome, Rejected
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import WalletError
from tallystick.wallet.keys.external import run_batch_signing

RECORD_TIMEOUT_S: Final = 10.0
"""How long one attempt waits for the ledger. An unrecorded rejection is retried later."""


class RefusalRecorder:
    """Records rejections and cancellations of one account's payments on the ledger."""

    def __init__(
        self,
        wallet: Wallet,
        duplicate_check: DuplicateCheck,
        valid_for_ms: int,
        canceller: PendingCanceller,
    ) -> None:
        self._wallet = wallet
        self._canceller = canceller
        self._duplicate_check = duplicate_check
        self._valid_for_ms = valid_for_ms

    async def record(
        self, refusals: Mapping[bytes, Verdict], lookup_ms: int
    ) -> dict[bytes, Lookup]:
        """Record each rejection on the ledger under the payment's id, so that the payment can never
        be made. Return the transaction that ended up using each id.

        Args:
            refusals: The refusal for each id. `DuplicateCheck` must have found the ids unused.
            lookup_ms: The time just before that lookup. Deadlines count from it, so that the ledger
                still reserves any id that was used since.
        """
        markers = [Refusal(id_, verdict.reason or "NARR") for id_, verdict in refusals.items()]
        return await self._submit_markers(markers, lookup_ms, refusals)

    async def reserve_unused_ids(
        self, markers: Sequence[Marker], account: AccountId | None = None
    ) -> dict[bytes, Lookup]:
        """Submit each marker whose id is unused. Return what ended up using each id, which is never
        `Unused`.

        Pass the gateway's `account` to disregard its former accounts.
        """
        lookup_ms = self._wallet.now_ms()
        lookups = await self._duplicate_check.look_up([marker.id for marker in markers], account)
        unused = [marker for marker in markers if isinstance(lookups[marker.id], Unused)]
        return lookups | await self._submit_markers(unused, lookup_ms, {})

    async def record_missed_dates(self, dates: Mapping[bytes, date]) -> dict[bytes, date]:
        """Record the value date that each payment has missed, unless one is recorded already.

        Returns:
            The date that the ledger has for each payment id. Unconfirmed ones are omitted.
        """
        markers = [MissedDate(id_, day) for id_, day in dates.items()]
        lookups = await self.reserve_unused_ids(markers)
        return {
            marker.payment_id: day
            for marker in markers
            if (day := MissedDate.decode_note(get_note(lookups[marker.id])))
        }

    async def _submit_markers(
        self, markers: Sequence[Marker], lookup_ms: int, verdicts: Mapping[bytes, Verdict]
    ) -> dict[bytes, Lookup]:
        if not markers:
            return {}
        signed = await run_batch_signing(self._wallet.signer, self.sign_markers, markers, lookup_ms)
        outcomes = await self._wallet.submit_many(signed, timeout_s=RECORD_TIMEOUT_S)
        results: dict[bytes, Lookup] = {}
        taken_ids = []
        for marker, outcome in zip(markers, outcomes, strict=True):
            id_, reason = marker.id, outcome.reason if isinstance(outcome, Rejected) else None
            if reason is RejectReason.SAME_ACCOUNT:
                results[id_] = MarkerUse(marker.note, rejection=verdicts.get(id_))
                continue
            detail = outcome.message if isinstance(outcome, WalletError) else str(outcome)
            results[id_] = Unavailable(
                f"The ledger has not confirmed the payment's status: {detail}"
            )
            if reason is RejectReason.ID_TAKEN:
                taken_ids.append(id_)
        winners = await self._duplicate_check.look_up(taken_ids, self._wallet.account)
        # A validator that is behind still reports a taken id as unused.
        return results | {id_: use for id_, use in winners.items() if not isinstance(use, Unused)}

    async def reject_unused_ids(self, refusals: Mapping[bytes, Verdict]) -> dict[bytes, Lookup]:
        """Record a rejection on the ledger for each payment id that is still unused. Return the
        transaction that ended up using each id.

        Unlike `record`, this looks the ids up first.
        """
        lookup_ms = self._wallet.now_ms()
        lookups = await self._duplicate_check.look_up(list(refusals))
        unused = {id_: refusals[id_] for id_ in refusals if isinstance(lookups[id_], Unused)}
        return lookups | await self.record(unused, lookup_ms)

    async def cancel(self, id_: bytes) -> Lookup:
        """Cancel a payment unless it has already settled, and return the ledger transaction that
        determines its status.

        The status is always read from the payment's own outcome, because a held or queued payment
        can settle just before its cancellation is executed.
        """
        wallet = self._wallet
        use = (await self.reject_unused_ids({id_: RECALLED}))[id_]
        if isinstance(use, PaymentUse) and get_id_status(use).is_waiting:
            with suppress(WalletError):  # the lookup below reports whether it is still pending
                held: Outcome | None = use.receipt.interim if use.receipt else None
                if held is None:
                    held = await wallet.fetch_outcome(wallet.account, PaymentId(id_))
                if isinstance(held, Interim):
                    await self._canceller.cancel(held, RECORD_TIMEOUT_S)
            latest = (await self._duplicate_check.look_up([id_]))[id_]
            use = use if isinstance(latest, Unused) else latest
        if not (isinstance(use, PaymentUse) and use.has_left_queue):
            return use
        if get_id_status(use).has_missed_date:
            return use
        # If a missed date were recorded later, the cancelled payment would get another attempt.
        (date_marker,) = (await self.reserve_unused_ids([MissedDate(id_, None)])).values()
        if isinstance(date_marker, Unknown):
            return date_marker
        if MissedDate.decode_note(get_note(date_marker)):
            return replace(use, outcome=DATE_WITHDRAWN)
        return use

    def sign_markers(self, markers: Sequence[Marker], lookup_ms: int) -> list[Signed]:
        """Sign markers. Their validity starts at `lookup_ms`."""
        wallet = self._wallet
        asset = min(wallet.terms.exponents, default="NONE")  # any code is rejected
        drafts = (
            build_marker(
                wallet.terms,
                account=wallet.account,
                id_=PaymentId(marker.id),
                note=marker.note,
                asset=asset,
                amount_minor=1,
                now_ms=lookup_ms,
                valid_for_ms=self._valid_for_ms,
            )
            for marker in markers
        )
        return [wallet.sign(draft) for draft in drafts]
