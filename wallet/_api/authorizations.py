"""`Wallet` methods that authorize a payment, and capture or void it later.

request = shop.request("120.00", "USD", "order-1001", capture="manual")
await customer.pay_request(str(request))                # reserves the funds
await shop.capture(request, "95.00", id="parcel-1")     # or shop.void(request)
"""

from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final

from tallystick.network.proofs.payment_details import describe_value_type
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Leg, Resolve
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet._api.base import Authorized
from tallystick.wallet._api.instructions import ATTEMPTS_MAX, InstructionsMixin
from tallystick.wallet.argument_checks import parse_account_id, parse_or_generate_id
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.authorization import (
    AUTHORIZATION_TEXT,
    Authorization,
    build_authorization,
    extract_pending_key,
    satisfies_request,
)
from tallystick.wallet.core.instruction_builder import PendingKey
from tallystick.wallet.core.outcomes import (
    Outcome,
    Proven,
    Reference,
    Settled,
    get_instruction,
    mark_as_earlier_attempt,
)
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import NotFound, NotSent, WalletError, raises_sdk_errors
from tallystick.wallet.history.responses import PendingInstructions
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt

AUTHORIZATION_LIFETIME: Final = timedelta(days=7)


class AuthorizationsMixin(InstructionsMixin):
    """The `Wallet` methods for authorization and capture."""

    async def authorize(
        self,
        creditor: AccountId | str,
        amount: str | Decimal,
        asset: str,
        *,
        until: datetime | timedelta = AUTHORIZATION_LIFETIME,
        capturer: AccountId | str | None = None,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Reserve funds for a payee, who can then capture all or part of them.

        You cannot revoke an authorization. An authorization ends when the capturer captures or
        voids it, when your bank denies it, or when it expires. The full authorized amount counts
        towards your limits immediately.

        Args:
            creditor: The payee's account, as 20 bytes or 40 hex digits.
            amount: The maximum amount to capture, as a string such as "12.50" or a `Decimal`.
            asset: The asset code.
            until: When the authorization expires, or how long it lasts. An authorization lasts 7
                days by default, and at most 30 days. Retrying with the same `id` does not extend
                the authorization.
            capturer: The account that can capture or void the authorization, such as an escrow
                agent. Defaults to the payee.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is in a block or has provably expired.

        Returns:
            If the funds are reserved, the result is `Interim`, with `reserved` and `is_authorized`
            set. An `Interim` outcome is falsy, because nothing has been paid. If no funds were
            reserved, the result is `Rejected` or `Expired`. A retry after the capture returns
            `Settled` with the captured amount.

        Raises:
            NotSent: An argument is invalid.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: It is not known yet whether the funds were reserved. Repeat the call
                with the same `id`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        await self._ensure_asset_known(asset)
        payee = parse_account_id(creditor)
        now_ms = self._reference_time_ms()
        until_ms = build.to_deadline_ms(until, now_ms)
        draft = build.build_instruction(
            self.terms,
            [Leg(self.account, payee, asset, self.terms.minor(amount, asset))],
            account=self.account,
            id=parse_or_generate_id(id),
            now_ms=now_ms,
            settle_by_ms=max(until_ms, now_ms + 1),
            capturer=payee if capturer is None else parse_account_id(capturer),
        )
        if until_ms <= now_ms:
            return await self._fetch_outcome_after_deadline(draft, build.BAD_DEADLINE, timeout_s)
        has_explicit_id = id is not None
        return await self._send_instruction(draft, has_explicit_id, timeout_s)

    async def capture(
        self,
        authorization: Authorized,
        amount: str | Decimal | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Capture all or part of an authorized amount.

        Any uncaptured amount is returned to the payer.

        An authorization can be captured only once. If you repeat the call with the same arguments,
        from any machine, it returns the original outcome with `settled_before` set.

        Args:
            authorization: The `Authorization` or its payment request, as an object or as text. You
                can also pass the payer's `Interim` outcome or its `Reference`.
            amount: The amount to capture. Defaults to the whole authorized amount.
            id: The idempotency key (see `Wallet.pay`). The default idempotency key is derived from
                the authorization and the amount.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            A successful capture returns `Settled` with `paid` set. The outcome contains the
            payment's receipt, which shows the payer and the captured amount. If no server returns
            the payment's receipt, the result contains the capture's receipt instead. A `Rejected`
            outcome includes `advice` and a reason such as ALREADY_CAPTURED, AUTHORIZATION_EXPIRED,
            VOIDED or DECLINED.

        Raises:
            NotSent: An argument is invalid, or `amount` exceeds the authorized amount
                (CAPTURE_TOO_LARGE).
            NotFound: The payment request has no open or captured authorization.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The capture may still settle. Repeat the call.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        pending_key = await self._resolve_authorization_key(authorization, id, timeout_s)
        await self._ensure_asset_known(pending_key.asset)
        amount_minor = None if amount is None else self.terms.minor(amount, pending_key.asset)
        outcome = await self._resolve_pending(
            pending_key, ResolveAction.CAPTURE, id, timeout_s, amount_minor
        )
        if not isinstance(outcome, Settled):
            return outcome
        reference = Reference(
            pending_key.payer, pending_key.id, TxDigest(pending_key.digest), BodyId(b"")
        )
        with suppress(WalletError):  # The capture has settled, so this call must not fail.
            payment = await self._fetch_latest_outcome(reference)
            if isinstance(payment, Settled):
                return replace(
                    payment, settled_before=outcome.settled_before, request_id=outcome.request_id
                )
        return replace(outcome, stands_for_payment=True)

    async def void(
        self,
        authorization: Authorized,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Void an authorization without capturing it. The reserved funds return to the payer.

        If you repeat the call, from any machine, it returns the original outcome with
        `settled_before` set. A retry returns the original outcome even if the payment request has
        since been authorized again. To void the new authorization, pass its entry from
        `authorizations`, or pass a new `id`.

        Args:
            authorization: The authorization, in any form that `capture` accepts.
            id: The idempotency key (see `Wallet.pay`). The default idempotency key is derived from
                `authorization`.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            The outcome of the transaction that voids the authorization. `Settled` means that the
            authorization was voided. The outcome of a successful void is truthy, but its `paid`
            attribute is False. `Rejected` with ALREADY_CAPTURED means that the authorization was
            paid.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotFound: The payment request has no open or captured authorization, and this call is
                not a retry.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The void may still take effect. Repeat the call.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        target = (
            _parse_authorization_text(authorization)
            if isinstance(authorization, str)
            else authorization
        )
        if isinstance(target, PaymentRequest) and id is None:
            return await self._void_request(target, timeout_s)
        pending_key = await self._resolve_authorization_key(authorization, id, timeout_s)
        return await self._resolve_pending(pending_key, ResolveAction.VOID, id, timeout_s)

    async def authorizations(
        self, request: PaymentRequest | str | None = None
    ) -> list[Authorization]:
        """List the open authorizations in which the wallet's account is payer, payee or capturer.

        Each authorization is verified against its receipt. The wallet trusts the books service to
        return a complete list.

        Args:
            request: List only the authorizations that match this payment request's payee, amount
                and capture period.

        Returns:
            The authorizations, oldest first.

        Raises:
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Untrusted: A response failed verification.
            Unreachable: The books service or the nodes did not respond.
        """
        self._check_open()
        payment_request = PaymentRequest.read(request) if isinstance(request, str) else request
        commitment = None if payment_request is None else payment_request.commitment
        instructions = await self._fetch_pending_instructions(commitment)
        return self._build_authorizations(instructions, payment_request)

    async def _void_request(self, request: PaymentRequest, timeout_s: float | None) -> Outcome:
        """Void a request's authorization, or return the outcome of its earlier void.

        An ended authorization is no longer listed, so the void's id is derived from the request.
        """
        earlier_outcome: Outcome | None = None
        self.used_ids.expire_cached_height()
        for attempt in range(ATTEMPTS_MAX):
            void_id = build.derive_void_id(request.commitment, attempt)
            outcome = await self.used_ids.outcome_ever(self.account, void_id, timeout_s)
            if not isinstance(outcome, Proven):
                break
            earlier_outcome = outcome
        if earlier_outcome is not None:
            return mark_as_earlier_attempt(earlier_outcome)
        # The id also finds a concurrent void, which has removed the authorization from the list.
        pending_key = await self._find_key_for_request(request, void_id, timeout_s)
        return await self._resolve_pending(pending_key, ResolveAction.VOID, void_id, timeout_s)

    def _build_authorizations(
        self, pending: PendingInstructions, request: PaymentRequest | None
    ) -> list[Authorization]:
        return [
            build_authorization(outcome, instruction, self.terms)
            for outcome, instruction in pending.instructions
            if instruction.is_authorization
            and (
                request is None
                or satisfies_request(request, instruction, outcome.receipt.block.header.time_ms)
            )
        ]

    async def _resolve_authorization_key(
        self, authorization: Authorized, payment_id: PaymentId | str | None, timeout_s: float | None
    ) -> PendingKey:
        """Identify the authorization that a capture or void applies to."""
        if isinstance(authorization, str):
            key_or_request = _parse_authorization_text(authorization)
            if isinstance(key_or_request, PendingKey):
                return key_or_request
            authorization = key_or_request
        if isinstance(authorization, PaymentRequest):
            return await self._find_key_for_request(authorization, payment_id, timeout_s)
        if isinstance(authorization, Authorization):
            return extract_pending_key(authorization.outcome)
        if isinstance(authorization, Proven):
            return extract_pending_key(authorization)
        reference = getattr(authorization, "reference", authorization)
        if not isinstance(reference, Reference):
            type_name = describe_value_type(authorization)
            detail = f"expected an authorization or a payment request, not {type_name}"
            raise NotSent(RejectReason.BAD_FIELD, detail)
        return extract_pending_key(await self._fetch_latest_outcome(reference))

    async def _find_key_for_request(
        self, request: PaymentRequest, payment_id: PaymentId | str | None, timeout_s: float | None
    ) -> PendingKey:
        """Return the authorization that answers a request: the one that `payment_id` was used for,
        or else the one that was captured, or else the oldest open one.

        A retry therefore never moves on to a second customer's authorization of the same request.
        """
        if request.capture != "manual" or request.several or request.payee != self.account:
            detail = (
                "only this account's single-use requests with manual capture identify an "
                "authorization; pass an item of `authorizations()` instead"
            )
            raise NotSent(RejectReason.BAD_FIELD, detail)
        if payment_id is not None:
            outcome = await self.used_ids.outcome_ever(
                self.account, parse_or_generate_id(payment_id), timeout_s
            )
            if isinstance(outcome, Proven):
                resolved_key = await self._find_ended_authorization_key(outcome, request)
                if resolved_key:
                    return resolved_key
        # An authorization that is captured between the two queries appears in the second.
        open_authorizations = await self.authorizations(request)
        payments = await self.books.fetch_request_payments(
            self.account, request.commitment, receipts=True
        )
        for entry in payments.entries:
            if entry.receipt is not None and request.verdict(entry):
                with suppress(NotSent):
                    return extract_pending_key(outcome_from_receipt(entry.receipt))
                raise NotSent(RejectReason.ALREADY_CAPTURED, "the request was paid directly")
        if not open_authorizations:
            raise NotFound(
                "This payment request has no open authorization.",
                hint="The payer has not authorized it yet, or the authorization was voided or has "
                "expired. After a void, send the payer a new request.",
            )
        return extract_pending_key(open_authorizations[0].outcome)

    async def _find_ended_authorization_key(
        self, outcome: Proven, request: PaymentRequest
    ) -> PendingKey | None:
        """Return the authorization that an earlier transaction ended, if it answers `request`."""
        transaction = None if outcome.receipt is None else decode(outcome.receipt.transaction)
        if not isinstance(transaction, Resolve):
            return None
        payment_id = PaymentId(transaction.payment_id)
        digest = TxDigest(transaction.payment)
        reference = Reference(transaction.payer, payment_id, digest, BodyId(b""))
        latest_outcome = await self._fetch_latest_outcome(reference)
        instruction = get_instruction(latest_outcome)
        is_for_request = instruction is not None and instruction.request == request.commitment
        return extract_pending_key(latest_outcome) if is_for_request else None


@raises_sdk_errors
def _parse_authorization_text(text: str) -> PendingKey | PaymentRequest:
    if AUTHORIZATION_TEXT.scheme in text.upper():
        return AUTHORIZATION_TEXT.read(text)
    return PaymentRequest.read(text)
