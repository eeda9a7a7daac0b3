"""`Wallet` methods for batches of approvals: a payment file, or the large payments in a hub's
file.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec import structs

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.approvals import GATEWAY_TIMEOUT_S, ApprovalsMixin
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.outcomes import Expired, Outcome
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.core.tx_builder import has_same_intent
from tallystick.wallet.errors import NotAccepted, OutcomeUnknown, Untrusted, WalletError
from tallystick.wallet.history.approvals import ApprovalBatch, ListedApproval
from tallystick.wallet.keys.external import run_batch_signing

CONCURRENT_LOOKUPS_MAX: Final = 16


class ApprovalBatchesMixin(ApprovalsMixin):
    """The `Wallet` methods for batches of approvals."""

    async def prepare_approval_batch(
        self,
        name: str,
        lines: Sequence[tuple[int, str, Transfer | Payment]],
        *,
        again: bool = False,
        new_payments: bool = False,
    ) -> ApprovalBatch:
        """Sign the payments in a file, and share them for others to approve as one batch.

        Args:
            name: The file's name, which approvers see.
            lines: Up to 5,000 payments of one multi-signature account, each with its line number
                and the text of its id. Deadlines are extended as in `prepare_approval`.
            again: Prepare the payments even if an identical batch was declined.
            new_payments: Accept ids that look like reformatted versions of earlier payment ids.

        Returns:
            The new batch, or the existing batch if the same payments were already prepared or
            declined.

        Raises:
            BadFile: The wallet has no signer, or `network.json` lists no books service.
            NotAccepted: A line is invalid or its id is in use, or the signing key does not belong
                to the account.
            DecisionUnknown: No response arrived, but the request may have taken effect. Repeat the
                call with the same ids.
            Denied: The access token is invalid or does not permit this request.
            Unreachable: The books service could not be reached.
        """
        now_ms = self._reference_time_ms()
        drafts = []
        for _, _, payment in lines:
            until_ms = self._approval_deadline_ms(payment, now_ms)
            if isinstance(payment, Payment):  # its deadline is also the latest time to settle
                until_ms = min(until_ms, payment.valid_until_ms)
            drafts.append(structs.replace(payment, valid_until_ms=until_ms, witnesses=()))
        signed = await run_batch_signing(self.signer, self._sign_all, drafts)
        signed_lines = [
            {"line": number, "id": id_text, "transaction": transaction.raw.hex()}
            for (number, id_text, _), transaction in zip(lines, signed, strict=True)
        ]
        body = {"name": name, "lines": signed_lines, "again": again, "new_payments": new_payments}
        batch = await self._approvals.post_to_batches("", body)
        listed = {approval.transaction.id: approval.transaction for approval in batch.approvals}
        if not all(
            draft.id in listed and has_same_intent(listed[draft.id], draft) for draft in drafts
        ):
            raise Untrusted("the books service listed other terms than the prepared ones")
        return batch

    async def fetch_approval_batch(self, batch_id: str) -> ApprovalBatch:
        """Return a batch with all of its approvals.

        Args:
            batch_id: The batch's id (`ListedApproval.batch`), or at least its first 12 digits.

        Returns:
            The batch. The wallet verifies that each approval's transaction matches its id.

        Raises:
            NotFound: No batch with this id is visible to the caller.
            Untrusted: An approval does not match its id.
            Unreachable: The books service did not respond.
        """
        return await self._approvals.fetch_batch(batch_id)

    async def approve_batch(
        self, batch: ApprovalBatch, *, timeout_s: float | None = None
    ) -> list[Outcome | WalletError]:
        """Sign all of a batch's open approvals, and submit the fully signed transactions.

        The signatures are added atomically. Repeating the call never duplicates a payment.

        Args:
            batch: The batch that the user has reviewed. Only its approvals are signed.
            timeout_s: The maximum time to wait for the outcomes, in seconds.

        Returns:
            For each approval, the outcome or error that `approve` would produce.

        Raises:
            NotAccepted: An approval stopped accepting signatures after you fetched it, or the
                signing key does not belong to the account. No signatures were added.
            Denied: The user or key that prepared a batch cannot also approve it.
            DecisionUnknown: No response arrived, but the signatures may have been recorded. Repeat
                the call.
            Unreachable: The books service could not be reached. Nothing was signed.
        """
        approvals = batch.approvals
        if waiting := batch.waiting:
            drafts = [approval.transaction for approval in waiting]
            signed = await run_batch_signing(self.signer, self._sign_all, drafts)
            witnesses = [decode(transaction.raw).witnesses[0] for transaction in signed]
            signatures = [
                {"approval": approval.id, "signature": witness.signature.hex()}
                for approval, witness in zip(waiting, witnesses, strict=True)
            ]
            body = {"key": witnesses[0].key.hex(), "signatures": signatures}
            updated = await self._approvals.post_to_batches(f"/{batch.id}/signatures", body)
            current = {approval.id: approval for approval in updated.approvals}
            approvals = tuple(current.get(approval.id, approval) for approval in approvals)
        return await self._submit_batch(approvals, timeout_s)

    async def decline_approval_batch(self, batch: ApprovalBatch, reason: str) -> ApprovalBatch:
        """Decline every transaction in a batch that still awaits approval.

        The user who prepared the batch can also decline it.

        Args:
            batch: The batch that the user has reviewed.
            reason: The reason for declining, which is shown to the preparer.

        Returns:
            The declined batch.

        Raises:
            NotAccepted: The reason is empty, or the batch no longer awaits signatures.
            DecisionUnknown: No response arrived, but the request may have taken effect.
            Denied: The access token is invalid or does not permit this request.
            Unreachable: The books service could not be reached.
        """
        if not batch.waiting:
            if all(approval.state == "declined" for approval in batch.approvals):
                return batch
            raise NotAccepted(RejectReason.BAD_FIELD, "no payment of this batch awaits approval")
        body = {"approvals": [approval.id for approval in batch.waiting], "reason": reason}
        return await self._approvals.post_to_batches(f"/{batch.id}/decline", body)

    def _sign_all(self, transactions: Sequence[Transaction]) -> list[Signed]:
        return [self.sign(transaction) for transaction in transactions]

    async def _submit_batch(
        self, approvals: Sequence[ListedApproval], timeout_s: float | None
    ) -> list[Outcome | WalletError]:
        """Submit a file's approved payments in bulk, and resolve the other approvals one by one."""
        signed = {
            approval.id: encode_signed(approval.transaction, self.digester)
            for approval in approvals
            if approval.state == "approved" and approval.message is None
        }
        results: dict[str, Outcome | WalletError] = {}
        if signed:
            transactions, may_be_sent = list(signed.values()), frozenset(range(len(signed)))
            outcomes = await self.submit_many(
                transactions, sent_before=may_be_sent, timeout_s=timeout_s, wait="ordered"
            )
            results = dict(zip(signed, map(_to_result, transactions, outcomes), strict=True))
        slots = asyncio.Semaphore(CONCURRENT_LOOKUPS_MAX)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (GATEWAY_TIMEOUT_S if timeout_s is None else timeout_s)

        async def resolve(approval: ListedApproval) -> Outcome | WalletError:
            result = results.get(approval.id)
            if isinstance(result, WalletError):
                return result
            try:
                async with slots:
                    # An expiry counts only once no other transaction is found under the same id.
                    if result is not None and not isinstance(result, Expired):
                        return await self.find_original_outcome(approval.transaction, result)
                    remaining_s = max(0.0, deadline_s - loop.time())
                    wait_s = timeout_s if approval.message is None else remaining_s
                    return await self._submit_approval(approval, wait_s)
            except WalletError as error:
                return error

        return await asyncio.gather(*map(resolve, approvals))


def _to_result(signed: Signed, result: Outcome | WalletError) -> Outcome | WalletError:
    """Report a failed submission as unknown, because any approver can still submit the payment."""
    if isinstance(result, Held):
        return result.outcome
    if isinstance(result, WalletError) and not isinstance(result, OutcomeUnknown):
        message = (
            f"It is approved and may still settle, but this submission failed: {result.message}"
        )
        return OutcomeUnknown(message, signed.reference)
    return result
