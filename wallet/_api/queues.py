"""`Wallet` methods for a bank's queued payments.

    outcome = await bank.queue_payment(other_bank, "2500000.00", "USD", id="mm-17")
    if isinstance(outcome, Interim):                    # queued
        outcome = await bank.wait_for_outcome(outcome)  # Settled, Rejected or Expired

The ledger decides when a payment settles, and who may manage a queue.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from typing import TypeAlias

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Leg, Priority
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.network.wire.transactions.queues import QueueAction
from tallystick.wallet._api.instructions import InstructionsMixin
from tallystick.wallet.argument_checks import (
    convert_refusals,
    parse_account_id,
    parse_or_generate_id,
)
from tallystick.wallet.core import instruction_builder, queue_builder
from tallystick.wallet.core.instruction_builder import (
    PendingKey,
    derive_pending_key,
    to_deadline_ms,
)
from tallystick.wallet.core.outcomes import Interim, Outcome, Reference, get_instruction
from tallystick.wallet.core.payment_queue import PaymentQueue, QueuedPayment, decode_queue
from tallystick.wallet.core.queue_builder import QUEUED_FOR_MS, PriorityName, parse_priority
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotSent
from tallystick.wallet.submission.retry import Wait

Queued: TypeAlias = QueuedPayment | Interim | Reference | PaymentId | str
"""Identifies a queued payment. An id alone names a payment of the wallet's own account."""


class QueuesMixin(InstructionsMixin):
    """The `Wallet` methods that send, read and manage queued payments."""

    async def queue_payment(
        self,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        *,
        priority: PriorityName = "normal",
        earliest: datetime | timedelta | None = None,
        latest: datetime | timedelta | None = None,
        for_customer: bool = False,
        allow_hold: bool = False,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        payload_root: bytes = ZERO,
        wait: Wait = "ordered",
        timeout_s: float | None = None,
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Pay immediately if possible, or else place the payment in the bank's queue.

        Only a bank's root account and its settlement account can queue payments. For an account
        that cannot queue payments, this method sends an ordinary payment. The payment is subject to
        the cut-off times of the asset's business day.

        Args:
            creditor: The payee's account.
            amount: The amount, as a string such as "12.50" or a `Decimal`.
            asset: The asset code.
            priority: "normal", "high" or "urgent". Urgent and high-priority payments settle in
                order, and block the account's normal payments while they are queued.
            earliest: The earliest settlement time, as a time or as a duration from now.
            latest: When the payment expires if it is still queued, as a time or as a duration from
                now. By default a queued payment expires 24 hours after it becomes due; the maximum
                is 30 days.
            for_customer: Whether this is a customer payment, subject to the customer cut-off.
            allow_hold: Whether a funded payment can be held for manual review until `latest`.
            id: The idempotency key (see `Wallet.pay`). A retry returns the original payment's
                latest outcome, and does not change its priority or times. Random by default.
            payload_root: A hash that links the payment to off-ledger data (see `pay`).
            wait: The transaction status to wait for: "received", "accepted" or "ordered". To wait
                for a queued payment's final outcome, call `wait_for_outcome`.
            timeout_s: The maximum time to wait, in seconds.
            keep: Called with the signed transaction before it is sent.

        Returns:
            `Settled`, `Rejected` or `Expired`. A queued payment returns `Interim` with `is_queued`
            set. A rejection with QUEUE_FULL, AFTER_CUSTOMER_CUTOFF, AFTER_INTERBANK_CUTOFF or
            BUSINESS_DAY_CLOSED is final, and the payment's id cannot be reused.

        Raises:
            NotSent: An argument is invalid.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Repeat the call with the same `id`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        await self._ensure_asset_known(asset)
        now_ms = self._reference_time_ms()
        earliest_ms = 0 if earliest is None else to_deadline_ms(earliest, now_ms)
        default_latest_ms = max(now_ms, earliest_ms) + QUEUED_FOR_MS
        latest_ms = default_latest_ms if latest is None else to_deadline_ms(latest, now_ms)
        if latest_ms < earliest_ms:
            raise NotSent(RejectReason.BAD_FIELD, "the latest time is before the earliest time")
        with convert_refusals():
            creditor_id = parse_account_id(creditor)
            leg = Leg(self.account, creditor_id, asset, self.terms.minor(amount, asset))
        options: int = InstructionOption.MAY_QUEUE
        if for_customer:
            options |= InstructionOption.FOR_CUSTOMER
        if allow_hold:
            options |= InstructionOption.MAY_HOLD
        draft = instruction_builder.build_instruction(
            self.terms,
            [leg],
            account=self.account,
            id=parse_or_generate_id(id),
            now_ms=now_ms,
            settle_by_ms=max(latest_ms, now_ms + 1),
            options=options,
            priority=parse_priority(priority),
            earliest_ms=earliest_ms,
            payload_root=payload_root,
        )
        if latest_ms <= now_ms:
            refusal = "the latest time has already passed; nothing was sent"
            return await self._fetch_outcome_after_deadline(draft, refusal, timeout_s)
        return await self._send_instruction(draft, id is not None, timeout_s, wait, keep)

    async def queue(self, asset: str, *, bank: int | None = None) -> PaymentQueue:
        """Return a bank's queued payments in one asset, with a proof that none is omitted.

        Args:
            asset: The asset code.
            bank: The bank's participant id. Defaults to the bank of the wallet's account. Only a
                regulator may read another bank's queue.

        Returns:
            The queue as of `PaymentQueue.height`.

        Raises:
            NotSent: The asset is unknown.
            Denied: The access token is invalid or lacks permission to read this queue.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        await self._require_asset(asset)
        if bank is None:
            bank = (await self.balance()).participant
        record = await self.state_record(f"queue/{bank}/{asset}")
        return decode_queue(record, bank, asset, self.terms)

    async def cancel_queued(
        self,
        payment: Queued,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Remove a payment from the queue.

        The cancelled payment's outcome is `Rejected` with the reason REVOKED.

        The wallet's account must be the payer, the root account of the payer's bank, or a reviewer
        at that bank.

        Args:
            payment: An entry of `queue`, the payment's `Interim` outcome or `Reference`, or the id
                with which the wallet's account sent it.
            id: The idempotency key of the cancellation. The default key is derived from the
                payment, so a retry returns the original outcome.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The outcome of the cancellation, which is a separate transaction. `Settled` means that
            the cancellation succeeded. `Rejected` with NOT_PENDING means that the payment
            had already left the queue, or that this account may not cancel it.

        Raises:
            NotSent: The payment was not sent with `queue_payment`.
            NotFound: The payment is unknown.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The cancellation may still take effect. Repeat the call.
        """
        pending_key = await self._fetch_queued_key(payment)
        action = ResolveAction.CANCEL if pending_key.payer == self.account else ResolveAction.DENY
        return await self._resolve_pending(pending_key, action, id, timeout_s)

    async def set_priority(
        self,
        payment: Queued,
        priority: PriorityName,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Change a queued payment's priority, and place it last among payments with that priority.

        Nothing changes if the payment already has the requested priority.

        Args:
            payment: The queued payment, in any form that `cancel_queued` accepts.
            priority: "normal", "high" or "urgent".
            id: The idempotency key of the change. Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The outcome of the transaction that changes the queue (see `cancel_queued`).

        Raises:
            NotSent: The priority is invalid, or the payment was not sent with `queue_payment`.
            NotFound: The payment is unknown.
            OutcomeUnknown: The change may still take effect. Repeat the call.
        """
        new_priority = parse_priority(priority)
        return await self._send_queue_change(
            payment, QueueAction.SET_PRIORITY, id, timeout_s, new_priority
        )

    async def move_to_front(
        self,
        payment: Queued,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Move a queued payment ahead of the other payments with the same priority.

        Args:
            payment: The queued payment, in any form that `cancel_queued` accepts.
            id: The idempotency key of the change. Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The outcome of the transaction that changes the queue (see `cancel_queued`).

        Raises:
            NotSent: The payment was not sent with `queue_payment`.
            NotFound: The payment is unknown.
            OutcomeUnknown: The change may still take effect. Repeat the call.
        """
        return await self._send_queue_change(payment, QueueAction.MOVE_TO_FRONT, id, timeout_s)

    async def move_to_end(
        self,
        payment: Queued,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Move a queued payment behind the other payments with the same priority.

        Args:
            payment: The queued payment, in any form that `cancel_queued` accepts.
            id: The idempotency key of the change. Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The outcome of the transaction that changes the queue (see `cancel_queued`).

        Raises:
            NotSent: The payment was not sent with `queue_payment`.
            NotFound: The payment is unknown.
            OutcomeUnknown: The change may still take effect. Repeat the call.
        """
        return await self._send_queue_change(payment, QueueAction.MOVE_TO_END, id, timeout_s)

    async def _send_queue_change(
        self,
        payment: Queued,
        action: QueueAction,
        id_: PaymentId | str | None,
        timeout_s: float | None,
        priority: Priority = Priority.NORMAL,
    ) -> Outcome:
        draft = queue_builder.build_queue_change(
            self.terms,
            await self._fetch_queued_key(payment),
            action,
            account=self.account,
            id=parse_or_generate_id(id_),
            now_ms=self._reference_time_ms(),
            priority=priority,
        )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id_ is not None)

    async def _fetch_queued_key(self, payment: Queued) -> PendingKey:
        """Return the fields that identify a payment, read from a verified receipt."""
        self._check_open()
        if isinstance(payment, QueuedPayment):
            payment = Reference(payment.payer, payment.id, TxDigest(b""), BodyId(b""))
        elif not isinstance(payment, Interim | Reference):
            payment_id = parse_or_generate_id(payment)
            payment = Reference(self.account, payment_id, TxDigest(b""), BodyId(b""))
        outcome = (
            payment if isinstance(payment, Interim) else await self._fetch_latest_outcome(payment)
        )
        instruction = get_instruction(outcome)
        if instruction is None or not instruction.options & InstructionOption.MAY_QUEUE:
            detail = "this is not a payment that can be queued; nothing was sent"
            raise NotSent(RejectReason.NOT_PENDING, detail)
        return derive_pending_key(instruction, outcome.reference.digest)
