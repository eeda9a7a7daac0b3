"""`Wallet` methods that sign a transaction and submit it until its outcome is known.

This module sequences the idempotency check, signing, the `keep` callback and submission, and
selects the outcome that a repeated call returns. `RetryingSubmission` handles failover between
nodes, and `IdempotencyCheck` looks up earlier payments.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar, get_args

from msgspec import structs

from tallystick.common.errors import require_present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.signing_limits import SigningLimitsMixin
from tallystick.wallet.argument_checks import consume_new_id, convert_refusals
from tallystick.wallet.core.approvals import sign_transaction
from tallystick.wallet.core.outcomes import (
    Expired,
    FinalOutcome,
    Interim,
    Outcome,
    Reference,
    Rejected,
)
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.core.tx_builder import has_same_intent
from tallystick.wallet.errors import (
    BadFile,
    NotAccepted,
    NotSent,
    OutcomeUnknown,
    SecondSignatureRequired,
    WalletError,
)
from tallystick.wallet.event_loop_thread import run_on_caller_thread
from tallystick.wallet.keys.external import ExternalSigner, run_signing
from tallystick.wallet.submission import retry_attempts
from tallystick.wallet.submission.retry import RetryingSubmission, Wait

T = TypeVar("T")


class SubmissionMixin(SigningLimitsMixin):
    """The `Wallet` methods for signing and submitting transactions."""

    def sign(self, transaction: Transaction) -> Signed:
        """Sign a transaction with the wallet's key.

        If the transaction needs several signatures, collect them with `wallet.core.approvals`.

        Args:
            transaction: The unsigned transaction.

        Returns:
            The signed transaction, ready for `send`.

        Raises:
            BadFile: The wallet has no signer.
            NotSent: The transaction or the signature is invalid.
            SignerUnavailable: The hardware token or key service did not return a signature.
        """
        if self.signer is None:
            raise BadFile(
                "this wallet is read-only because it has no signing key", hint="Provide a keystore."
            )
        with convert_refusals():
            digest = self.digester.digest(transaction)
            return encode_signed(sign_transaction(transaction, digest, self.signer), self.digester)

    async def send(
        self, signed: Signed | Transaction, *, wait: Wait = "final", timeout_s: float | None = None
    ) -> Outcome:
        """Submit a signed transaction and wait for its outcome. It is safe to send the same
        transaction again.

        Args:
            signed: The signed transaction.
            wait: The transaction status to wait for: "received", "accepted", "ordered" or "final".
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            `Settled`, `Rejected` or `Expired`, or a non-final outcome if `wait` is not "final".

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        with convert_refusals():
            if not isinstance(signed, Signed):
                signed = encode_signed(signed, self.digester)
        height = await self._idempotency_check.known_height()
        return await self._submit_with_retries(signed, wait, timeout_s, height)

    async def _sign_and_send(
        self,
        transaction: Transaction,
        timeout_s: float | None,
        *,
        has_explicit_id: bool,
        wait: Wait = "final",
        on_signed: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Sign and submit a transaction.

        `has_explicit_id` means that the caller chose the id. If the same payment was already sent
        with that id, its outcome is returned.
        """
        self._check_open()
        outcome = await self._attempt_submission(
            transaction, has_explicit_id, wait, timeout_s, on_signed
        )
        clock_lag_ms = self.checker.time_ms - self.now_ms()
        if isinstance(outcome, Expired) and outcome.receipt is None and clock_lag_ms > 0:
            # The local clock is behind, so the deadline had already passed on the ledger. Retry
            # with a later one; both attempts share an id, so at most one settles.
            extended_transaction = structs.replace(
                transaction, valid_until_ms=transaction.valid_until_ms + clock_lag_ms
            )
            outcome = await self._attempt_submission(
                extended_transaction, has_explicit_id, wait, timeout_s, on_signed
            )
        return outcome

    async def _attempt_submission(
        self,
        transaction: Transaction,
        has_explicit_id: bool,
        wait: Wait,
        timeout_s: float | None,
        on_signed: Callable[[Signed], None] | None,
    ) -> Outcome:
        """Sign and submit a transaction, unless its id already has an outcome."""
        if has_explicit_id and not consume_new_id(transaction.id):
            started_s = time.monotonic()
            original_outcome = await self._idempotency_check.check_before_signing(
                transaction, timeout_s
            )
            if original_outcome is not None:
                return original_outcome
            if timeout_s is not None:
                timeout_s = max(0.0, timeout_s - (time.monotonic() - started_s))
        signed = await self._sign_and_notify(transaction, on_signed)
        if not has_explicit_id:
            return await self._submit_with_retries(signed, wait, timeout_s)
        return await self._submit_idempotently(transaction, signed, wait, timeout_s)

    async def send_idempotent(
        self, signed: Signed, timeout_s: float | None = None, *, wait: Wait = "final"
    ) -> Outcome:
        """Submit a transaction that is already signed. If the same payment was made earlier under
        the same id, return that payment's outcome and send nothing.

        Unlike `send`, this method first checks whether the id was ever used, as `pay` does.

        Args:
            signed: The signed transaction.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.
            wait: The transaction status to wait for, as in `send`.

        Returns:
            The transaction's outcome, or the earlier payment's outcome.

        Raises:
            NotSent: The id was already used for a different payment, so long ago that the ledger
                itself would no longer reject the reuse. Nothing was sent.
            Archived: The id was used by an earlier transaction, but that transaction's receipt is
                unavailable. Do not pay again.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        transaction = decode(signed.raw)
        started_s = time.monotonic()
        original_outcome = await self._idempotency_check.check_before_signing(
            transaction, timeout_s
        )
        if original_outcome is not None:
            return original_outcome
        if timeout_s is not None:
            timeout_s = max(0.0, timeout_s - (time.monotonic() - started_s))
        outcome = await self.send(signed, wait=wait, timeout_s=timeout_s)
        return await self.find_original_outcome(transaction, outcome)

    async def find_retry_id(self, reference: str, timeout_s: float | None = None) -> str:
        """Return the id under which to retry a rejected or expired payment.

        The id, such as `INV-7/again-1`, is the one that `pay --file --pay-rejected` and the web
        interface use. It advances only past attempts that have provably failed. If an attempt has
        settled or may still settle, its own id is returned, so paying with it pays nothing more.

        Args:
            reference: The reference or UETR that was passed as the original payment's `id`.
            timeout_s: The maximum time to wait for each lookup, in seconds.

        Returns:
            The value to pass as `id`.

        Raises:
            NotSent: No retry id can be derived, for example from a hex id.
            Archived: No server can tell whether an attempt has failed. Do not pay again.
            Unreachable: Too few servers responded.
        """
        self._check_open()
        return await retry_attempts.find_retry_id(self.used_ids, self.account, reference, timeout_s)

    async def send_once(
        self, transaction: Transaction, timeout_s: float | None = None, wait: Wait = "final"
    ) -> Outcome:
        """Sign and submit a transaction without first checking whether its id (the idempotency key)
        was used before.

        Use this method only if the id is unused, or was used so recently that the ledger still
        rejects duplicates (two days by default). A node that remembers an older id refuses it,
        which raises `OutcomeUnknown`. A node that does not could make the same payment twice.

        Args:
            transaction: The unsigned transaction.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.
            wait: The transaction status to wait for: "received", "accepted", "ordered" or "final".

        Returns:
            The transaction's outcome or, if an identical concurrent payment was included in a block
            first, that payment's outcome.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        signed = await self._sign_and_notify(transaction, on_signed=None)
        return await self._submit_idempotently(transaction, signed, wait, timeout_s)

    async def _submit_idempotently(
        self, transaction: Transaction, signed: Signed, wait: Wait, timeout_s: float | None
    ) -> Outcome:
        """Submit a transaction. If it repeats an earlier payment, return that payment's outcome."""
        try:
            outcome = await self._submit_with_retries(signed, wait, timeout_s)
        except NotAccepted as error:
            # The nodes are overloaded or the local clock is slow, but an earlier payment with this
            # id may have settled.
            original_outcome = await self._idempotency_check.outcome(transaction)
            if original_outcome is None:
                raise error from None
            return original_outcome
        if isinstance(outcome, Expired) and outcome.receipt is None:
            # This process may have been suspended while another one paid with this id. Reporting
            # "expired" would make the caller pay again.
            original_outcome = await self._idempotency_check.outcome(transaction)
            return outcome if original_outcome is None else original_outcome
        return await self.find_original_outcome(transaction, outcome)

    async def _sign_and_notify(
        self, transaction: Transaction, on_signed: Callable[[Signed], None] | None
    ) -> Signed:
        if isinstance(self.signer, ExternalSigner):
            signed = await run_signing(self.signer, self.sign, transaction)
        else:
            signed = await run_on_caller_thread(self.sign, transaction)
        if on_signed is not None:
            await run_on_caller_thread(on_signed, signed)
        return signed

    async def _submit_with_retries(
        self,
        signed: Signed,
        wait: Wait,
        timeout_s: float | None,
        height_before: int | None = None,
    ) -> Outcome:
        """Submit a signed transaction, and retry on other nodes until it reaches the requested
        state.

        `height_before` is a block height that the ledger had reached before this call, or None if
        the transaction was just signed.
        """
        if wait not in get_args(Wait):
            choices = ", ".join(get_args(Wait))
            detail = f"wait must be one of {choices}, not {wait!r}; nothing was sent"
            raise NotSent(RejectReason.BAD_REQUEST, detail)
        await self._level_guard.check(signed, timeout_s, is_fresh=height_before is None)
        if self.prepares_approvals:
            outcome = await self._redirect_to_approval(signed, timeout_s)
            if outcome is not None:
                return outcome
        submission = RetryingSubmission(
            self.endpoints,
            self.checker,
            signed,
            wait,
            self.used_ids.refutes_old_use,
            timeout_s,
            self.now_ms,
            height_before=height_before or 0,
            fresh=height_before is None,
            merger=self._merger,
        )
        try:
            return await submission.run()
        except SecondSignatureRequired:  # the lookup timed out, or the limit was used up meanwhile
            if not self.prepares_approvals:
                raise
            outcome = await self._redirect_to_approval(signed, timeout_s, was_refused=True)
            if outcome is None:
                raise
            return outcome

    async def _recover_held_outcome(
        self, error: OutcomeUnknown, intended_transaction: Transaction | None
    ) -> Interim:
        """After an `OutcomeUnknown` error, check whether the payment is held for manual review, and
        return its `Interim` outcome if so. Otherwise re-raise the error.

        A node must prove the hold. If `intended_transaction` is given, the held payment must also
        have the same details as that transaction.
        """
        with suppress(WalletError):
            outcome = await self.reader.resolve(error.reference.account, error.reference.id, None)
            if isinstance(outcome, Interim) and (
                intended_transaction is None
                or has_same_intent(intended_transaction, decode(outcome.receipt.transaction))
            ):
                return outcome
        raise error

    async def fetch_duplicate_outcome(self, reference: Reference) -> Outcome:
        """Look up the outcome of a transaction that was rejected because another transaction had
        already used its id (the idempotency key).

        Applications rarely need this method, because `fetch_outcome` calls it automatically.

        Args:
            reference: The rejected transaction's identifiers. The reference must include `body_id`,
                the hash of the signed transaction.

        Returns:
            The outcome of the transaction that first used the id, if that transaction was an
            earlier attempt at the same payment. If the id was used for a different operation, the
            call returns the `Rejected` outcome of the transaction in `reference`.

        Raises:
            NotFound: No node has a receipt for the signed transaction that `reference` identifies.
            OutcomeUnknown: The transaction that used the id is held for manual review or cannot be
                retrieved.
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        rejection = await self.reader.outcome_of_bytes(reference)
        receipt = require_present(rejection.receipt, "a proven outcome has no receipt")
        return await self.find_original_outcome(decode(receipt.transaction), rejection)

    async def find_original_outcome(self, transaction: Transaction, outcome: T) -> T | FinalOutcome:
        """Return the original payment's outcome if a transaction was rejected only because it
        repeated that payment under the same id (reason ID_TAKEN).

        `pay` does this automatically.

        Args:
            transaction: The transaction that was sent. The deadline is ignored when this
                transaction is compared with the earlier payment.
            outcome: That transaction's outcome.

        Returns:
            The earlier payment's outcome if `transaction` only repeated that payment. In every
            other case, the `outcome` argument is returned unchanged.

        Raises:
            OutcomeUnknown: The transaction that used the id is held for manual review or cannot be
                retrieved.
        """
        is_id_taken = isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN
        if not is_id_taken:
            return outcome
        original_outcome = await self._idempotency_check.resolve_id_taken(transaction)
        return outcome if original_outcome is None else original_outcome
