"""`Wallet` methods with which one person prepares a transaction and others approve or decline it.

The books service holds the signatures until there are enough. The last approver's wallet submits
the transaction, and verifies its receipt.
"""

import asyncio
from contextlib import suppress
from typing import Final

from msgspec import structs

from tallystick.network.proofs.outcome_checks import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.payment_refs import get_payment_reference, is_marker
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.submission import SubmissionMixin
from tallystick.wallet.core.approval_terms import Approvable, approval_deadline_ms
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.core.tx_builder import has_same_intent
from tallystick.wallet.errors import (
    DecisionUnknown,
    NotAccepted,
    OutcomeUnknown,
    Untrusted,
    WalletError,
)
from tallystick.wallet.history.approvals import ApprovalPending, ApprovalsClient, ListedApproval
from tallystick.wallet.submission.attached_credential import (
    attach_payee_credential,
    get_attached_credential,
)
from tallystick.wallet.submission.retry import Wait

LOOKUP_TIMEOUT_S: Final = 3.0
"""How long a wallet that prepares approvals waits to learn how many signatures are required."""
RECENT_REQUESTS_MAX: Final = 10_000
"""Maximum number of payment requests that a wallet remembers, each for the length of one call."""
GATEWAY_TIMEOUT_S: Final = 30.0
"""How long an approver waits by default for the gateway to submit an approved payment."""
GATEWAY_POLL_S: Final = 0.5
_CLOSED_MESSAGES: Final = {
    "declined": "the approval was declined",
    "expired": "the approval has expired",
    "outdated": "the account's keys changed after the approval was prepared",
}


class ApprovalsMixin(SubmissionMixin):
    """The `Wallet` methods for approvals."""

    @property
    def _approvals(self) -> ApprovalsClient:
        self._check_open()
        return ApprovalsClient(self.books.endpoints, self.digester)

    async def prepare_approval(self, transaction: Transaction) -> ListedApproval:
        """Sign a transaction of a multi-signature account, and share it for others to approve.

        The transaction's deadline is extended to the network's maximum, normally a day from now. To
        make methods such as `pay` and `pay_request` prepare approvals instead of sending, set
        `prepares_approvals`.

        Args:
            transaction: The unsigned transaction.

        Returns:
            The new approval, or the existing one if the same operation was already prepared with
            the same id.

        Raises:
            BadFile: The wallet has no signer, or `network.json` lists no books service.
            NotAccepted: The signing key does not belong to the account, or this transaction type
                does not support approvals.
            OutcomeUnknown: The response was lost. Repeat the call with the same id.
            Denied: The access token is invalid or does not permit this request.
            Unreachable: The books service could not be reached.
        """
        until_ms = self._approval_deadline_ms(transaction, self._reference_time_ms())
        draft = structs.replace(transaction, valid_until_ms=until_ms, witnesses=())
        signed = await self._sign_and_notify(draft, on_signed=None)
        request = str(self._recent_requests.get(transaction.id) or "")
        try:
            approval = await self._approvals.prepare(signed.raw, get_attached_credential(), request)
        except DecisionUnknown as error:
            raise OutcomeUnknown(error.message, signed.reference, hint=error.hint) from None
        if not has_same_intent(approval.transaction, transaction):
            raise Untrusted("the books service listed other terms than the prepared ones")
        return approval

    async def list_approvals(
        self,
        *,
        ended: bool = False,
        limit: int = 100,
        grouped: bool = False,
        payment: tuple[AccountId, PaymentId] | None = None,
    ) -> list[ListedApproval]:
        """List the approvals of the caller's bank.

        If the access token is restricted to certain accounts, only their approvals are listed.

        Args:
            ended: List closed approvals, which no longer accept signatures, instead of open ones.
            limit: The maximum number of approvals.
            grouped: List only the last approval of each batch, with `batch_size`.
            payment: List only the approvals for this (account, payment id) pair.

        Returns:
            The approvals, newest first.

        Raises:
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or does not permit this request.
            Unreachable: The books service did not respond.
        """
        return await self._approvals.fetch_approvals(ended, limit, grouped, payment)

    async def fetch_approval(self, approval_id: str) -> ListedApproval:
        """Return one approval.

        Args:
            approval_id: The approval's id, or at least its first 12 digits.

        Returns:
            The approval. The wallet verifies that the returned transaction matches `approval_id`.

        Raises:
            NotFound: No approval with this id is visible to the caller.
            Untrusted: The returned transaction does not match `approval_id`.
            Unreachable: The books service did not respond.
        """
        return await self._approvals.fetch(approval_id)

    async def approve(self, approval: ListedApproval, *, timeout_s: float | None = None) -> Outcome:
        """Sign a transaction that awaits approval, and submit it once it has enough signatures.

        Approving again resends the same transaction, which takes effect at most once. For a payment
        from the ISO 20022 gateway, this call waits up to 30 seconds for the gateway to submit the
        payment.

        Args:
            approval: The approval that the user has reviewed.
            timeout_s: The maximum time to wait for the outcome, in seconds.

        Returns:
            The verified outcome, which is `Interim` for a queued, held or reserved payment.

        Raises:
            NotAccepted: The approval was declined, has expired or is outdated, or the signing key
                does not belong to the account.
            Denied: The user or key that prepared a transaction cannot also approve it.
            OutcomeUnknown: The transaction may still settle. Retry the call, unless the error is
                `ApprovalPending`, which means that more signatures are required.
            Unreachable: The books service could not be reached. Nothing was signed.
        """
        if approval.missing and approval.state == "waiting":
            signed = await self._sign_and_notify(approval.transaction, on_signed=None)
            (witness,) = decode(signed.raw).witnesses
            body = {"key": witness.key.hex(), "signature": witness.signature.hex()}
            if approval.message is not None:
                body["commitment"] = get_payment_reference(approval.transaction).hex()
            try:
                approval = await self._approvals.post_signature_or_decline(
                    approval.id, "signatures", body
                )
            except DecisionUnknown as error:
                raise OutcomeUnknown(error.message, approval.reference, hint=error.hint) from None
        return await self._submit_approval(approval, timeout_s)

    async def decline_approval(self, approval: ListedApproval, reason: str) -> ListedApproval:
        """Decline a transaction that awaits approval.

        The user who prepared the transaction can also decline it.

        Args:
            approval: The approval.
            reason: The reason for declining, which is shown to the preparer.

        Returns:
            The declined approval.

        Raises:
            NotAccepted: The reason is empty, or the approval no longer awaits signatures.
            DecisionUnknown: No response arrived, but the request may have taken effect.
            Denied: The access token is invalid or does not permit this request.
            Unreachable: The books service could not be reached.
        """
        return await self._approvals.post_signature_or_decline(
            approval.id, "decline", {"reason": reason}
        )

    def _approval_deadline_ms(self, transaction: Transaction, now_ms: int) -> int:
        request = self._recent_requests.get(transaction.id)
        request_until_ms = None if request is None else request.until_ms
        return approval_deadline_ms(transaction, self.terms, now_ms, request_until_ms)

    async def _submit_approval(self, approval: ListedApproval, timeout_s: float | None) -> Outcome:
        if approval.missing and approval.state == "waiting":
            raise ApprovalPending(approval)
        if approval.message is not None:
            return await self._wait_for_gateway(approval, timeout_s)
        if approval.missing and approval.state in _CLOSED_MESSAGES:
            message = _CLOSED_MESSAGES[approval.state]
            raise NotAccepted(RejectReason.BAD_FIELD, message, hint="Nothing was signed or sent.")
        if approval.missing:  # the ledger has a transaction with this id from another source
            earlier_outcome = await self._idempotency_check.outcome(approval.transaction)
            if earlier_outcome is not None:
                return earlier_outcome
            if approval.state == "superseded":
                raise NotAccepted(RejectReason.ID_TAKEN, "another transaction has used this id")
            raise OutcomeUnknown(f"The approval is {approval.state}.", approval.reference)
        signed = encode_signed(approval.transaction, self.digester)
        may_stay_pending = approval.transaction.can_be_pending
        wait: Wait = "ordered" if may_stay_pending else "final"
        try:
            with attach_payee_credential(approval.payee_credential or ""):
                return await self.send_idempotent(signed, timeout_s, wait=wait)
        except Held as error:
            return error.outcome
        except OutcomeUnknown:
            raise
        except WalletError as error:  # any user of the books service can still submit it
            raise OutcomeUnknown(
                f"It is approved and may still settle, but this submission failed: {error.message}",
                signed.reference,
                hint=f"Send it again with `tallystick approval approve {approval.id[:16]}`.",
            ) from None

    async def _wait_for_gateway(self, approval: ListedApproval, timeout_s: float | None) -> Outcome:
        """Return the outcome of a payment that only the gateway submits or stops."""
        reference, loop = approval.reference, asyncio.get_running_loop()
        deadline_s = loop.time() + (GATEWAY_TIMEOUT_S if timeout_s is None else timeout_s)
        while True:
            outcome = None
            with suppress(WalletError):
                outcome = await self.reader.resolve(reference.account, reference.id, None)
            if outcome is not None and (receipt := getattr(outcome, "receipt", None)) is not None:
                if is_marker(decode(receipt.transaction)):
                    message = "the payment was declined, recalled, rejected or has expired"
                    raise NotAccepted(RejectReason.ID_TAKEN, message, hint="Nothing was paid.")
                if getattr(outcome, "reason", None) not in ID_NOT_CONSUMED_REASONS:
                    return outcome
            if approval.state == "outdated" or loop.time() >= deadline_s:
                raise OutcomeUnknown(
                    f"The approval is {approval.state}, and the gateway has not ended the payment.",
                    reference,
                    hint="The gateway reports the outcome to the payment hub. Do not pay again.",
                )
            await asyncio.sleep(GATEWAY_POLL_S)

    async def _redirect_to_approval(
        self, signed: Signed, timeout_s: float | None, *, was_refused: bool = False
    ) -> Outcome | None:
        """Prepare an approval if a transaction's one signature is not enough, and raise
        `ApprovalPending`. Return None if it should be sent as it is. `was_refused` means that a
        node has already asked for a second signature.
        """
        transaction = decode(signed.raw)
        if not isinstance(transaction, Approvable) or len(transaction.witnesses) != 1:
            return None
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                key = transaction.witnesses[0].key
                if not was_refused and await self.signatures_required(transaction, key) == 1:
                    return None
        except (WalletError, TimeoutError):
            return None  # the ledger refuses a missing signature anyway
        earlier_outcome = await self._idempotency_check.outcome(transaction)
        if earlier_outcome is not None:
            return earlier_outcome
        approval = await self.prepare_approval(transaction)
        return await self._submit_approval(approval, timeout_s)
