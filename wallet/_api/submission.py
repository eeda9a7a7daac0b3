"""Signs one transaction and sends it until its outcome is known. The sending half of `Wallet`.

Decided here: the order of asking, signing, keeping and sending, and whose outcome a repeated call returns. Not here: sending to node after
node (`retrying`), what was sent earlier (`submission.idempotency`).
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
from tallystick.wallet.submission.idempotency import Earlier
from tallystick.wallet.submission.retry import Retrying, Wait
from tallystick.wallet.submission.used_ids import UsedIds
from tallystick.wallet.verification.response_checks import Checker

T = TypeVar("T")


class SubmissionMixin(QueriesMixin):
    """See the module."""

    checker: Checker
    digester: Digester
    signer: Signer | None
    used_ids: UsedIds
    _earlier: Earlier

    def sign(self, transaction: Transaction) -> Signed:
        """Sign with this wallet's one key. For several keys see `wallet.core.approvals`."""
        if self.signer is None:
            raise BadFile("this wallet has no key: it can only read", hint="Give a keystore.")
        with refusing():
            digest = self.digester.digest(transaction)
            return seal(signed_by(transaction, digest, self.signer), self.digester)

    async def send(
        self, signed: Signed | Transaction, *, wait: Wait = "final", timeout_s: float | None = None
    ) -> Outcome:
        """Send a signed transaction and return its outcome. `timeout_s` None: wait until it is final or has provably expired."""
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
        """`named`: the caller chose the id. If the same payment was sent under it before, that one's outcome is returned."""
        self._check_open()
        outcome = await self._first_try(transaction, named, wait, timeout_s, keep)
        behind_ms = self.checker.time_ms - self.now_ms()
        if isinstance(outcome, Expired) and outcome.receipt is None and behind_ms > 0:
            # By the ledger's time it was sent after its deadline. Both have one id, so at most one of them settles.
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

    async def send_unless_paid(self, signed: Signed, timeout_s: float | None = None) -> Outcome:
        """Send what somebody else has signed, unless the same payment was made under its id before, however long ago: then that one's outcome is
        returned. Errors as `pay` has them for an id of the caller's."""
        self._check_open()
        transaction, began_s = decode(signed.raw), time.monotonic()
        first = await self._earlier.before_signing(transaction, timeout_s)
        if first is not None:
            return first
        if timeout_s is not None:
            timeout_s = max(0.0, timeout_s - (time.monotonic() - began_s))
        return await self.first_outcome(transaction, await self.send(signed, timeout_s=timeout_s))

    async def send_once(
        self, transaction: Transaction, timeout_s: float | None = None, wait: Wait = "final"
    ) -> Outcome:
        """Sign and send under an id whose past is known: never used, or still reserved by the ledger. If a twin of this transaction was
        quicker, its outcome is returned."""
        self._check_open()
        signed = await on_callers_thread(self.sign, transaction)
        return await self._once(transaction, signed, wait, timeout_s)

    async def _once(
        self, transaction: Transaction, signed: Signed, wait: Wait, timeout_s: float | None
    ) -> Outcome:
        try:
            outcome = await self._pursue(signed, wait, timeout_s)
        except NotAccepted as refusal:
            # The nodes are full or our clock is slow, but an earlier payment under this id may have settled.
            first = await self._earlier.outcome(transaction)
            if first is None:
                raise refusal from None
            return first
        if isinstance(outcome, Expired) and outcome.receipt is None:
            # We slept, and somebody else may have paid under this id meanwhile: who hears "expired" pays again.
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
        """`height_before`: a block that existed before the call; None if the transaction was signed just now."""
        if wait not in get_args(Wait):
            detail = f"wait is one of {', '.join(get_args(Wait))}, not {wait!r}: nothing was sent"
            raise NotSent(RejectReason.BAD_REQUEST, detail)
        retrying = Retrying(
            self.endpoints,
            self.checker,
            signed,
            wait,
            timeout_s,
            self.now_ms,
            height_before=height_before or 0,
            fresh=height_before is None,
        )
        return await retrying.run()

    async def _waiting_instead(self, unknown: OutcomeUnknown, meant: Transaction | None) -> Interim:
        """Return the payment that waits under the error's id, if it is the one that is `meant` (None: whichever). Raises the error itself if
        nobody proves one: its outcome stays open."""
        with suppress(WalletError):
            found = await self.reader.resolve(unknown.reference.account, unknown.reference.id, None)
            if isinstance(found, Interim) and (
                meant is None or same_intent(meant, decode(found.receipt.transaction))
            ):
                return found
        raise unknown

    async def outcome_beside(self, reference: Reference) -> Outcome:
        """What became of signed bytes whose id another transaction has: the outcome of an earlier try at the same payment, or `Rejected`."""
        rejected = await self.reader.outcome_of_bytes(reference)
        signed = present(rejected.receipt, "a proven outcome without its receipt").transaction
        return await self.first_outcome(decode(signed), rejected)

    async def first_outcome(self, transaction: Transaction, outcome: T) -> T | FinalOutcome:
        """`outcome`, or the earlier payment's if the id was taken (ID_TAKEN) by the same payment; deadlines may differ.
        `OutcomeUnknown` while the earlier one waits, or if nobody shows what took the id."""
        taken = isinstance(outcome, Rejected) and outcome.reason is RejectReason.ID_TAKEN
        first = await self._earlier.outcome_of_taker(transaction) if taken else None
        return outcome if first is None else first
