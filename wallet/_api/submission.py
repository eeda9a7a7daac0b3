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

from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet._api.queries import QueriesMixin
from tallystick.wallet.argument_checks import is_new, refusing
from tallystick.wallet.core.approvals import Signer, signed_by
from tallystick.wallet.core.outcomes import (
    Expired,
    FinalOutcome,
    Interim,
    Outcome,
    Reference,
    Rejected,
)
from tallystick.wallet.core.signed_transaction import Signed, seal
from tallystick.wallet.core.tx_builder import same_intent
from tallystick.wallet.errors import BadFile, NotAccepted, NotSent, OutcomeUnknown, WalletError
from tallystick.wallet.event_loop_thread import on_callers_thread
from tallystick.wallet.submission.idempotency import IdempotencyCheck
from tallystick.wallet.submission.merged_requests import SubmissionMerger
from tallystick.wallet.submission.retry import RetryingSubmission, Wait
from tallystick.wallet.submission.used_ids import UsedIds
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")


class SubmissionMixin(QueriesMixin):
    """The `Wallet` methods for signing and submitting transactions."""

    checker: Checker
    digester: Digester
    signer: Signer | None
    used_ids: UsedIds
    _earlier: IdempotencyCheck
    _merger: SubmissionMerger

    def sign(self, transaction: Transaction) -> Signed:
        """Sign a transaction with the wallet's key. To collect several signatures, use
        `wallet.core.approvals`.

        Args:
            transaction: The unsigned transaction.

        Returns:
            The signed transaction, ready for `send`.

        Raises:
            BadFile: The wallet has no signer.
            NotSent: The transaction or the signature is invalid.
        """
        if self.signer is None:
            raise BadFile(
                "this wallet is read-only because it has no signing key", hint="Provide a keystore."
            )
        with refusing():
            digest = self.digester.digest(transaction)
            return seal(signed_by(transaction, digest, self.signer), self.digester)

    async def send(
        self, signed: Signed | Transaction, *, wait: Wait = "final", timeout_s: float | None = None
    ) -> Outcome:
        """Submit a signed transaction and wait for its outcome. It is safe to send the same
        transaction again.

        Args:
            signed: The signed transaction.
            wait: The state to wait for: "received", "accepted", "ordered" or "final".
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            `Settled`, `Rejected` or `Expired`, or a non-final outcome if `wait` is not "final".

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The transaction may still settle. Pass the error to `resolve`.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        with refusing():
            sealed = signed if isinstance(signed, Signed) else seal(signed, self.digester)
        height = await self._earlier.height()
        return await self._pursue(sealed, wait, timeout_s, height)

    async def _sign_and_send(
        self,
        transaction: Transaction,
        named: bool,
        wait: Wait,
        timeout_s: float | None,
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Sign and submit a transaction.

        `named` means that the caller chose the id. If the same payment was already sent with that
        id, its outcome is returned.
        """
        self._check_open()
        outcome = await self._first_try(transaction, named, wait, timeout_s, keep)
        behind_ms = self.checker.time_ms - self.now_ms()
        if isinstance(outcome, Expired) and outcome.receipt is None and behind_ms > 0:
            # The local clock is behind, so the deadline had already passed on the ledger. Retry
            # with a later one; both attempts share an id, so at most one settles.
            later = structs.replace(
                transaction, valid_until_ms=transaction.valid_until_ms + behind_ms
            )
            outcome = await self._first_try(later, named, wait, timeout_s, keep)
        return outcome

    async def _first_try(
        self,
        transaction: Transaction,
        named: bool,
        wait: Wait,
        timeout_s: float | None,
        keep: Callable[[Signed], None] | None,
    ) -> Outcome:
        if named and not is_new(transaction.id):
            began_s = time.monotonic()
            first = await self._earlier.before_signing(transaction, timeout_s)
            if first is not None:
                return first
            if timeout_s is not None:
                timeout_s = max(0.0, timeout_s - (time.monotonic() - began_s))
        signed = await on_callers_thread(self._signed, transaction, keep)
        if not named:
            return await self._pursue(signed, wait, timeout_s)
        return await self._once(transaction, signed, wait, timeout_s)

    async def send_unless_paid(
        self, signed: Signed, timeout_s: float | None = None, *, wait: Wait = "final"
    ) -> Outcome:
        """Submit a transaction that is already signed. If the same payment was made earlier under
        the same id, return that payment's outcome and send nothing.

        Unlike `send`, this method first checks whether the id was ever used, as `pay` does.

        Args:
            signed: The signed transaction.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.
            wait: The state to wait for, as in `send`.

        Returns:
            The transaction's outcome, or that of the earlier payment.

        Raises:
            NotSent: The id was already used for a different payment, so long ago that the ledger
                itself would no longer reject the reuse. Nothing was sent.
            Archived: The id was used by an earlier transaction, but that transaction's receipt is
                unavailable. Do not pay again.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The transaction may still settle. Pass the error to `resolve`.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        transaction, began_s = decode(signed.raw), time.monotonic()
        first = await self._earlier.before_signing(transaction, timeout_s)
        if first is not None:
            return first
        if timeout_s is not None:
            timeout_s = max(0.0, timeout_s - (time.monotonic() - began_s))
        outcome = await self.send(signed, wait=wait, timeout_s=timeout_s)
        return await self.first_outcome(transaction, outcome)

    async def send_once(
        self, transaction: Transaction, timeout_s: float | None = None, wait: Wait = "final"
    ) -> Outcome:
        """Sign and submit a transaction without first checking whether its id (the idempotency key)
        was used before.

        Use this only if the id is unused, or was used so recently that the ledger still rejects
        duplicates (two days by default). Reusing an id that the ledger has forgotten could make the
        same payment twice.

        Args:
            transaction: The unsigned transaction.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.
            wait: The state to wait for: "received", "accepted", "ordered" or "final".

        Returns:
            The transaction's outcome or, if a concurrent identical payment was ordered first, that
            payment's outcome.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The transaction may still settle. Pass the error to `resolve`.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        self._check_open()
        signed = await on_callers_thread(self.sign, transaction)
        return await self._once(transaction, signed, wait, timeout_s)

    async def _once(
        self, transaction: Transaction, signed: Signed, wait: Wait, timeout_s: float | None
    ) -> Outcome:
        try:
            outcome = await self._pursue(signed, wait, timeout_s)
        except NotAccepted as refusal:
            # The nodes are overloaded or the local clock is slow, but an earlier payment with this
            # id may have settled.
            first = await self._earlier.outcome(transaction)
            if first is None:
                raise refusal from None
            return first
        if isinstance(outcome, Expired) and outcome.receipt is None:
            # This process may have been suspended while another one paid with this id. Reporting
            # "expired" would make the caller pay again.
            first = await self._earlier.outcome(transaction)
            return outcome if first is None else first
        return await self.first_outcome(transaction, outcome)

    def _signed(self, transaction: Transaction, keep: Callable[[Signed], None] | None) -> Signed:
        signed = self.sign(transaction)
        if keep is not None:
            keep(signed)
        return signed

    async def _pursue(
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
            detail = (
                f"wait must be one of {', '.join(get_args(Wait))}, not {wait!r}; nothing was sent"
            )
            raise NotSent(RejectReason.BAD_REQUEST, detail)
        retrying = RetryingSubmission(
            self.endpoints,
            self.checker,
            signed,
            wait,
            timeout_s,
            self.now_ms,
            height_before=height_before or 0,
            fresh=height_before is None,
            merger=self._merger,
        )
        return await retrying.run()

    async def _waiting_instead(self, unknown: OutcomeUnknown, meant: Transaction | None) -> Interim:
        """After an `OutcomeUnknown` error, check whether the payment is held for manual review, and
        return its `Interim` outcome if so. Otherwise re-raise the error.

        A node must prove the hold. If `meant` is given, the held payment must also have the same
        details as that transaction.
        """
        with suppress(WalletError):
            found = await self.reader.resolve(unknown.reference.account, unknown.reference.id, None)
            if isinstance(found, Interim) and (
                meant is None or same_intent(meant, decode(found.receipt.transaction))
            ):
                return found
        raise unknown

    async def outcome_beside(self, reference: Reference) -> Outcome:
        """Look up the outcome of a transaction that was rejected because another transaction had
        already used its id (the idempotency key).

        Applications rarely need this method, because `resolve` calls it automatically.

        Args:
            reference: The rejected transaction's identifiers. The reference must include `body_id`,
                the hash of the signed transaction.

        Returns:
            The outcome of the transaction that first used the id, if that transaction was an
            earlier attempt at the same payment. If the id was used for something else, the call
            returns the `Rejected` outcome of the transaction in `reference`.

        Raises:
            NotFound: No node has a receipt for the signed transaction that `reference` identifies.
            OutcomeUnknown: The transaction that used the id is held for manual review or cannot be
                retrieved.
            Denied: The token is invalid or may not read this data.
            Untrusted: No node returned a valid proof.
            Unreachable: No node responded.
        """
        rejected = await self.reader.outcome_of_bytes(reference)
        signed = present(rejected.receipt, "a proven outcome has no receipt").transaction
        return await self.first_outcome(decode(signed), rejected)

    async def first_outcome(self, transaction: Transaction, outcome: T) -> T | FinalOutcome:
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
        taken = isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN
        first = await self._earlier.outcome_of_taker(transaction) if taken else None
        return outcome if first is None else first
