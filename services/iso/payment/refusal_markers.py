"""Records the gateway's payment rejections on the ledger, so that restoring the gateway's database
from a backup cannot undo them.

Before the gateway reports RJCT or CNCL for a payment that the ledger has not seen, it uses up the
payment's id with a marker transaction (`wallet.core.marker_transactions`). If a payment with that
id is still in flight, for example from a process whose database was lost, the ledger decides which
comes first.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import date
from typing import Final

from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.iso.messages.payment_status import (
    DATE_WITHDRAWN,
    RECALLED,
    Verdict,
    decode_missed_date,
    encode_missed_date_note,
    encode_refusal_note,
    ledger_rejection_status,
    missed_date_id,
)
from tallystick.services.iso.payment.duplicate_check import (
    DuplicateCheck,
    EarlierTransaction,
    unknown_result,
)
from tallystick.services.iso.payment.pending_cancellation import PendingCanceller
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
    ) -> dict[bytes, EarlierTransaction]:
        """Record each rejection on the ledger under the payment's id, so that the payment can never
        be made. Return the transaction that ended up using each id.

        Args:
            refusals: The refusal for each id. `DuplicateCheck` must have found the ids unused.
            lookup_ms: The time just before that lookup. Deadlines count from it, so that the ledger
                still reserves any id that was used since.
        """
        notes = {id_: encode_refusal_note(verdict) for id_, verdict in refusals.items()}
        return await self._submit_markers(notes, lookup_ms, refusals)

    async def reserve_unused_ids(
        self, notes: Mapping[bytes, bytes], account: AccountId | None = None
    ) -> dict[bytes, EarlierTransaction]:
        """Reserve each payment id that is still unused by submitting a placeholder transaction with
        the given note. Return the transaction that ended up using each id.

        Pass the gateway's `account` to disregard its former accounts.
        """
        lookup_ms = self._wallet.now_ms()
        used = await self._duplicate_check.find_earlier_transactions(list(notes), account)
        unused = {id_: note for id_, note in notes.items() if id_ not in used}
        return used | await self._submit_markers(unused, lookup_ms, {})

    async def record_missed_dates(self, dates: Mapping[bytes, date]) -> dict[bytes, date]:
        """Record the value date that each payment has missed, unless one is recorded already.

        Returns:
            The date that the ledger has for each payment id. Unconfirmed ones are omitted.
        """
        notes = {missed_date_id(id_): encode_missed_date_note(day) for id_, day in dates.items()}
        markers = await self.reserve_unused_ids(notes)
        return {
            id_: day
            for id_ in dates
            if (day := decode_missed_date(markers[missed_date_id(id_)].note))
        }

    async def _submit_markers(
        self, notes: Mapping[bytes, bytes], lookup_ms: int, verdicts: Mapping[bytes, Verdict]
    ) -> dict[bytes, EarlierTransaction]:
        if not notes:
            return {}
        markers = await run_batch_signing(self._wallet.signer, self.sign_markers, notes, lookup_ms)
        outcomes = await self._wallet.submit_many(markers, timeout_s=RECORD_TIMEOUT_S)
        results: dict[bytes, EarlierTransaction] = {}
        duplicate_ids = []
        for (id_, note), outcome in zip(notes.items(), outcomes, strict=True):
            reason = outcome.reason if isinstance(outcome, Rejected) else None
            if reason is RejectReason.SAME_ACCOUNT:
                results[id_] = EarlierTransaction(
                    verdicts.get(id_) or ledger_rejection_status(reason), note=note
                )
                continue
            detail = outcome.sentence if isinstance(outcome, WalletError) else str(outcome)
            results[id_] = unknown_result(
                f"The ledger has not confirmed the payment's status: {detail}"
            )
            if reason is RejectReason.ID_TAKEN:
                duplicate_ids.append(id_)
        look_up = self._duplicate_check.find_earlier_transactions
        return results | await look_up(duplicate_ids, self._wallet.account)

    async def reject_unused_ids(
        self, refusals: Mapping[bytes, Verdict]
    ) -> dict[bytes, EarlierTransaction]:
        """Record a rejection on the ledger for each payment id that is still unused. Return the
        transaction that ended up using each id.

        Unlike `record`, this looks the ids up first.
        """
        lookup_ms = self._wallet.now_ms()
        used = await self._duplicate_check.find_earlier_transactions(list(refusals))
        unused = {id_: verdict for id_, verdict in refusals.items() if id_ not in used}
        return used | await self.record(unused, lookup_ms)

    async def cancel(self, id_: bytes) -> EarlierTransaction:
        """Cancel a payment unless it has already settled, and return the ledger transaction that
        determines its status.

        The status is always read from the payment's own outcome, because a held or queued payment
        can settle just before its cancellation is executed.
        """
        wallet = self._wallet
        earlier = (await self.reject_unused_ids({id_: RECALLED}))[id_]
        if earlier.verdict.is_waiting:
            with suppress(WalletError):  # the lookup below reports whether it is still pending
                held: Outcome | None = earlier.interim
                if held is None:
                    held = await wallet.fetch_outcome(wallet.account, PaymentId(id_))
                if isinstance(held, Interim):
                    await self._canceller.cancel(held, RECORD_TIMEOUT_S)
            transactions = await self._duplicate_check.find_earlier_transactions([id_])
            earlier = transactions.get(id_, earlier)
        if not earlier.has_left_queue or earlier.verdict.has_missed_date:
            return earlier
        # If a missed date were recorded later, the cancelled payment would get another attempt.
        marker_id = missed_date_id(id_)
        markers = await self.reserve_unused_ids({marker_id: encode_refusal_note(RECALLED)})
        date_marker = markers[marker_id]
        if date_marker.is_unknown:
            return date_marker
        if decode_missed_date(date_marker.note):
            return replace(earlier, verdict=DATE_WITHDRAWN)
        return earlier

    def sign_markers(self, notes: Mapping[bytes, bytes], lookup_ms: int) -> list[Signed]:
        """Sign a marker with each id and note. Its validity starts at `lookup_ms`."""
        wallet = self._wallet
        asset = min(wallet.terms.exponents, default="NONE")  # any code is rejected
        drafts = (
            build_marker(
                wallet.terms,
                account=wallet.account,
                id_=PaymentId(id_),
                note=note,
                asset=asset,
                amount_minor=1,
                now_ms=lookup_ms,
                valid_for_ms=self._valid_for_ms,
            )
            for id_, note in notes.items()
        )
        return [wallet.sign(draft) for draft in drafts]
