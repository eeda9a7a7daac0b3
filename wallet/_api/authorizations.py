"""`Wallet` methods that authorize a payment, and capture or void it later.

request = shop.request("120.00", "USD", "order-1001", capture="manual")
await customer.pay_request(str(request))                # reserves the funds
await shop.capture(request, "95.00", id="parcel-1")     # or shop.void(request)
"""

from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final, TypeAlias

from tallystick.network.proofs.payment_details import kind_of
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Leg, Resolve
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet._api.instructions import ATTEMPTS_MAX, InstructionsMixin
from tallystick.wallet.argument_checks import account_from, id_from
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.authorization import (
    AUTHORIZATION_TEXT,
    Authorization,
    authorization_of,
    pending_key_in,
    satisfies,
)
from tallystick.wallet.core.instruction_builder import PendingKey
from tallystick.wallet.core.outcomes import (
    Outcome,
    Proven,
    Reference,
    Settled,
    before,
    instruction_in,
)
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import NotFound, NotSent, WalletError, own_errors
from tallystick.wallet.history.pending_instructions import PendingInstructions
from tallystick.wallet.verification.response_checks import outcome_of

AUTHORIZATION_LIFETIME: Final = timedelta(days=7)

Authorized: TypeAlias = Authorization | PaymentRequest | Outcome | Reference | str
"""Identifies an authorization: the `Authorization`, the payment request that it answers, the text
of either, or the payer's outcome or `Reference`.
"""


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
        """Reserve funds for a payee, who can then capture all or part of them. Requires protocol
        level 5.

        You cannot take an authorization back. It ends when the capturer captures or voids it, when
        your bank denies it, or when it expires. Your limits apply to the whole amount now.

        Args:
            creditor: The payee's account, as 20 bytes or 40 hex digits.
            amount: The most that can be captured, as a string such as "12.50" or a `Decimal`.
            asset: The asset code.
            until: When the authorization expires, or how long it lasts. The default is 7 days and
                the maximum is 30 days. A retry with the same `id` does not extend it.
            capturer: The account that decides, such as an escrow agent. Defaults to the payee.
            id: The idempotency key, as in `pay`. Random by default.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is ordered or has provably expired.

        Returns:
            `Interim` with `reserved` and `is_authorized` set if the funds are reserved. It is false
            in an `if`, because nothing has been paid. Otherwise `Rejected` or `Expired`. A retry
            after the capture returns `Settled` with the captured amount.

        Raises:
            NotSent: An argument is invalid, or the network is below protocol level 5.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The funds may still be reserved. Repeat the call with the same `id`.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        await self._require_instructions("An authorization")
        await self._know(asset)
        payee, now_ms = account_from(creditor), self._time_ms()
        until_ms = build.deadline_ms(until, now_ms)
        draft = build.instruction(
            self.terms,
            [Leg(self.account, payee, asset, self.terms.minor(amount, asset))],
            account=self.account,
            id=id_from(id),
            now_ms=now_ms,
            settle_by_ms=max(until_ms, now_ms + 1),
            capturer=payee if capturer is None else account_from(capturer),
        )
        if until_ms <= now_ms:
            return await self._retry_after_deadline(draft, build.BAD_DEADLINE, timeout_s)
        return await self._send_instruction(draft, id is not None, timeout_s)

    async def capture(
        self,
        authorization: Authorized,
        amount: str | Decimal | None = None,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Take all or part of an authorized amount. The rest returns to the payer.

        An authorization can be captured only once. If you repeat the call with the same arguments,
        from any machine, it returns the first result with `settled_before` set.

        Args:
            authorization: The `Authorization`, or the payment request that it answers, or the text
                of either. The payer's `Interim` outcome or its `Reference` also works.
            amount: The amount to capture. Defaults to the whole authorized amount.
            id: The idempotency key, as in `pay`. By default it is derived from the authorization
                and the amount.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            `Settled` and `paid`, with the receipt of the payment, which shows the payer and the
            captured amount. If no server returns that receipt, it has that of the capture itself.
            `Rejected` has a reason such as ALREADY_CAPTURED, AUTHORIZATION_EXPIRED, VOIDED or
            DECLINED, and `advice`.

        Raises:
            NotSent: An argument is invalid, or `amount` exceeds the authorized amount
                (CAPTURE_TOO_LARGE).
            NotFound: The payment request has no open or captured authorization.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The capture may still settle. Repeat the call.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        pending = await self._authorization_key(authorization, id, timeout_s)
        await self._know(pending.asset)
        minor = None if amount is None else self.terms.minor(amount, pending.asset)
        outcome = await self._resolve_pending(pending, ResolveAction.CAPTURE, id, timeout_s, minor)
        if isinstance(outcome, Settled):
            reference = Reference(pending.payer, pending.id, TxDigest(pending.digest), BodyId(b""))
            with suppress(WalletError):  # The capture has settled, so this call must not fail.
                if isinstance(paid := await self._latest(reference), Settled):
                    earlier = outcome.settled_before
                    return replace(paid, settled_before=earlier, request_id=outcome.request_id)
            return replace(outcome, stands_for_payment=True)
        return outcome

    async def void(
        self,
        authorization: Authorized,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """End an authorization without taking anything. The reserved funds return to the payer.

        If you repeat the call, from any machine, it returns the first result with `settled_before`
        set. That also holds for a payment request that has been authorized again since. To void the
        new authorization, pass it from `authorizations`, or pass a new `id`.

        Args:
            authorization: The authorization, as for `capture`.
            id: The idempotency key, as in `pay`. By default it is derived from `authorization`.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            The outcome of the void, which is a separate transaction. `Settled` means that the
            authorization has ended; it is true in an `if`, and is not `paid`. `Rejected` with
            ALREADY_CAPTURED means that the authorization was paid.

        Raises:
            NotSent: An argument is invalid. Nothing was sent.
            NotFound: The payment request has no open or captured authorization, and this call is
                not a repeated one.
            NotAccepted: The validators refused the transaction before ordering it.
            OutcomeUnknown: The void may still take effect. Repeat the call.
            Denied: The token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        await self._require_instructions("An authorization")
        given = _parse(authorization) if isinstance(authorization, str) else authorization
        if isinstance(given, PaymentRequest) and id is None:
            return await self._void_request(given, timeout_s)
        pending = await self._authorization_key(authorization, id, timeout_s)
        return await self._resolve_pending(pending, ResolveAction.VOID, id, timeout_s)

    async def authorizations(
        self, request: PaymentRequest | str | None = None
    ) -> list[Authorization]:
        """List the open authorizations in which the wallet's account is payer, payee or capturer.

        Each is verified against its receipt. The wallet trusts the books service to list them all.

        Args:
            request: List only the authorizations that satisfy this payment request: its payee,
                amount and time to capture.

        Returns:
            The authorizations, oldest first.

        Raises:
            BadFile: `network.json` lists no books service.
            Denied: The token is invalid or may not read this account.
            Untrusted: A response failed verification.
            Unreachable: The books service or the nodes did not respond.
        """
        self._check_open()
        asked = PaymentRequest.read(request) if isinstance(request, str) else request
        found = await self._pending_instructions(None if asked is None else asked.commitment)
        return self._authorizations_in(found, asked)

    async def _void_request(self, request: PaymentRequest, timeout_s: float | None) -> Outcome:
        """Void a request's authorization, or return the outcome of its earlier void.

        An ended authorization is no longer listed, so the void's id is derived from the request.
        """
        earlier: Outcome | None = None
        self.used_ids.expire_cached_height()
        for number in range(ATTEMPTS_MAX):
            id_ = build.void_id(request.commitment, number)
            used = await self.used_ids.outcome_ever(self.account, id_, timeout_s)
            if not isinstance(used, Proven):
                break
            earlier = used
        if earlier is not None:
            return before(earlier)
        # The id also finds a concurrent void, which has removed the authorization from the list.
        pending = await self._key_for_request(request, id_, timeout_s)
        return await self._resolve_pending(pending, ResolveAction.VOID, id_, timeout_s)

    def _authorizations_in(
        self, found: PendingInstructions, request: PaymentRequest | None
    ) -> list[Authorization]:
        return [
            authorization_of(outcome, signed, self.terms)
            for outcome, signed in found.instructions
            if signed.is_authorization
            and (
                request is None or satisfies(request, signed, outcome.receipt.block.header.time_ms)
            )
        ]

    async def _authorization_key(
        self, given: Authorized, id_: PaymentId | str | None, timeout_s: float | None
    ) -> PendingKey:
        """Identify the authorization that a capture or void applies to."""
        await self._require_instructions("An authorization")
        if isinstance(given, str):
            parsed = _parse(given)
            if isinstance(parsed, PendingKey):
                return parsed
            given = parsed
        if isinstance(given, PaymentRequest):
            return await self._key_for_request(given, id_, timeout_s)
        if isinstance(given, Authorization):
            return pending_key_in(given.outcome)
        if isinstance(given, Proven):
            return pending_key_in(given)
        reference = getattr(given, "reference", given)
        if not isinstance(reference, Reference):
            detail = f"expected an authorization or a payment request, not {kind_of(given)}"
            raise NotSent(RejectReason.BAD_FIELD, detail)
        return pending_key_in(await self._latest(reference))

    async def _key_for_request(
        self, request: PaymentRequest, id_: PaymentId | str | None, timeout_s: float | None
    ) -> PendingKey:
        """Return the authorization that answers a request: the one that `id_` was used for, or else
        the one that was captured, or else the oldest open one.

        A retry therefore never moves on to a second customer's authorization of the same request.
        """
        if request.capture != "manual" or request.several or request.payee != self.account:
            detail = (
                "only this account's single-use requests with manual capture identify an "
                "authorization; pass an item of `authorizations()` instead"
            )
            raise NotSent(RejectReason.BAD_FIELD, detail)
        if id_ is not None:
            used = await self.used_ids.outcome_ever(self.account, id_from(id_), timeout_s)
            if isinstance(used, Proven) and (earlier := await self._key_of_resolve(used, request)):
                return earlier
        # An authorization that is captured between the two queries appears in the second.
        still_open = await self.authorizations(request)
        paid = await self.books.request_payments(self.account, request.commitment, True)
        for entry in paid.entries:
            if entry.receipt is not None and request.verdict(entry):
                with suppress(NotSent):
                    return pending_key_in(outcome_of(entry.receipt))
                raise NotSent(RejectReason.ALREADY_CAPTURED, "the request was paid directly")
        if not still_open:
            raise NotFound(
                "This payment request has no open authorization.",
                hint="The payer has not authorized it yet, or the authorization was voided or has "
                "expired. After a void, send the payer a new request.",
            )
        return pending_key_in(still_open[0].outcome)

    async def _key_of_resolve(self, used: Proven, request: PaymentRequest) -> PendingKey | None:
        """Return the authorization that an earlier transaction ended, if it answers `request`."""
        signed = None if used.receipt is None else decode(used.receipt.transaction)
        if not isinstance(signed, Resolve):
            return None
        id_, digest = PaymentId(signed.payment_id), TxDigest(signed.payment)
        found = await self._latest(Reference(signed.payer, id_, digest, BodyId(b"")))
        authorized = instruction_in(found)
        is_for_request = authorized is not None and authorized.request == request.commitment
        return pending_key_in(found) if is_for_request else None


@own_errors
def _parse(text: str) -> PendingKey | PaymentRequest:
    """Parse the text of an authorization or of a payment request."""
    if AUTHORIZATION_TEXT.scheme in text.upper():
        return AUTHORIZATION_TEXT.read(text)
    return PaymentRequest.read(text)
