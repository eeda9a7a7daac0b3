"""`Wallet` methods for split payments and redemptions, and the steps that all instructions share.

    await wallet.pay_split({seller: "90.00", platform: "10.00"}, "USD", id="order-7")

`core.instruction_builder` builds the transactions.
"""

import asyncio
from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Final

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Leg, all_parties
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.wallet._api.submission import SubmissionMixin
from tallystick.wallet.argument_checks import parse_or_generate_id, seconds_to_ms
from tallystick.wallet.core import instruction_builder as build
from tallystick.wallet.core.held_error import Held
from tallystick.wallet.core.instruction_builder import PendingKey, Split
from tallystick.wallet.core.outcomes import Interim, Outcome, Reference, Rejected, get_instruction
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import NotSent, OutcomeUnknown
from tallystick.wallet.history.responses import PendingInstructions
from tallystick.wallet.submission.retry import Wait

ATTEMPTS_MAX: Final = 1_000
"""Maximum attempts to commit one deal or to end one instruction. Each looks up the earlier ones."""
LOOKUPS_MAX: Final = 16
"""Maximum number of receipts to fetch concurrently."""

_TEMPORARY_REASONS: Final = (
    RejectReason.DECLINED,
    RejectReason.BUSINESS_DAY_CLOSED,
    RejectReason.BLOCKED_BY_QUEUE,
)
"""Rejections of a capture or a release that a later attempt can overcome."""


class InstructionsMixin(SubmissionMixin):
    """The `Wallet` methods for splits and redemptions, and the steps that instructions share."""

    async def pay_split(
        self,
        split: Split,
        asset: str,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        review_until: datetime | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> Outcome:
        """Pay up to 16 accounts atomically: either all accounts are paid or none are.

        Each payee sees its share as an ordinary incoming payment. Every payee can see all the other
        payees' shares in the receipt. The payer's limits apply to the total amount of the split
        payment.

        Args:
            split: The amount for each payee's account.
            asset: The asset code.
            id: The idempotency key (see `Wallet.pay`). A retry may list the payees in a different
                order. Random by default.
            review_until: Allow a hold for manual review until this time, as in `pay`.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            `Settled`, `Rejected` or `Expired`, or `Interim` if the payment is held for review. The
            outcome's `legs` attribute lists each payee's share.

        Raises:
            NotSent: An argument is invalid.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Repeat the call with the same `id`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        return await self._send_split_payment(split, asset, id, review_until, timeout_s=timeout_s)

    async def redeem(
        self,
        amount: str | Decimal,
        asset: str,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Destroy units that the wallet's account holds, which reduces the asset's supply. The
        account must be the asset's issuer.

        Args:
            amount: The amount, as a string such as "12.50" or a `Decimal`.
            asset: The asset code.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds. By default the call waits until the
                transaction is final or has provably expired.

        Returns:
            `Settled`, `Rejected` or `Expired`.

        Raises:
            NotSent: An argument is invalid.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Repeat the call with the same `id`.
            Denied: The access token is invalid or does not permit the transaction.
            Unreachable: No node could be reached. Nothing was sent.
        """
        await self._ensure_asset_known(asset)
        draft = build.build_redeem_transaction(
            self.terms,
            account=self.account,
            amount=amount,
            asset=asset,
            id=parse_or_generate_id(id),
            now_ms=self._reference_time_ms(),
        )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)

    async def _send_split_payment(
        self,
        split: Split,
        asset: str,
        payment_id: PaymentId | str | None,
        review_until: datetime | timedelta | None,
        *,
        timeout_s: float | None,
        valid_for_s: int | None = None,
        payload_root: bytes = ZERO,
        wait: Wait = "final",
        keep: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Send an instruction in which the wallet's account pays every leg."""
        await self._ensure_asset_known(asset)
        shares = build.split_to_shares(self.terms, split, asset)
        now_ms = self._reference_time_ms()
        until_ms = None if review_until is None else build.to_deadline_ms(review_until, now_ms)
        draft = build.build_instruction(
            self.terms,
            [Leg(self.account, share.account, asset, share.amount_minor) for share in shares],
            account=self.account,
            id=parse_or_generate_id(payment_id),
            now_ms=now_ms,
            valid_for_ms=seconds_to_ms(valid_for_s),
            settle_by_ms=0 if until_ms is None else max(until_ms, now_ms + 1),
            options=0 if review_until is None else InstructionOption.MAY_HOLD,
            payload_root=payload_root,
        )
        if until_ms is not None and until_ms <= now_ms:
            return await self._fetch_outcome_after_deadline(draft, build.BAD_DEADLINE, timeout_s)
        return await self._send_instruction(draft, payment_id is not None, timeout_s, wait, keep)

    async def _send_instruction(
        self,
        draft: Instruction,
        has_own_id: bool,
        timeout_s: float | None,
        wait: Wait = "final",
        on_signed: Callable[[Signed], None] | None = None,
    ) -> Outcome:
        """Send an instruction and return its first outcome. For a repeated instruction, return the
        latest outcome of the original, even if that is not final.
        """
        effective_wait: Wait = "ordered" if wait == "final" else wait
        try:
            return await self._sign_and_send(
                draft,
                timeout_s,
                has_explicit_id=has_own_id,
                wait=effective_wait,
                on_signed=on_signed,
            )
        except Held as held:
            return held.outcome
        except OutcomeUnknown as error:
            return await self._recover_held_outcome(error, draft)

    async def _resolve_pending(
        self,
        pending: PendingKey,
        action: ResolveAction,
        payment_id: PaymentId | str | None,
        timeout_s: float | None,
        amount_minor: int | None = None,
    ) -> Outcome:
        """End a pending instruction, and return the outcome of the transaction that does so.

        Without `payment_id`, the id is derived from the arguments, so a repeated call returns the
        first result. Only a rejection that left the instruction pending is followed by a new
        attempt.
        """
        amount_minor = amount_minor or pending.amount_minor
        for attempt in range(ATTEMPTS_MAX):
            derived_id = build.derive_resolve_id(pending, action, amount_minor, attempt)
            draft = build.build_resolve_transaction(
                self.terms,
                pending,
                action,
                account=self.account,
                id=derived_id if payment_id is None else parse_or_generate_id(payment_id),
                now_ms=self._reference_time_ms(),
                amount_minor=amount_minor,
            )
            outcome = await self._sign_and_send(draft, timeout_s, has_explicit_id=True)
            if payment_id is not None or not _was_declined_before(outcome):
                return outcome
        raise NotSent(RejectReason.DECLINED, f"{ATTEMPTS_MAX} attempts were declined; pass an id")

    async def _fetch_pending_instructions(
        self, request: bytes | None = None
    ) -> PendingInstructions:
        """Return the authorizations and deals that involve the wallet's account and are pending.

        The books service lists them, and their receipts prove everything else. With `request`,
        return only those that carry this commitment or name.
        """
        candidates, books_time_ms = await self.books.fetch_pending(self.account, request)
        pending: list[tuple[Interim, Instruction]] = []
        for start in range(0, len(candidates), LOOKUPS_MAX):
            references = (
                Reference(AccountId(payer), PaymentId(payment_id), TxDigest(digest), BodyId(b""))
                for payer, payment_id, digest in candidates[start : start + LOOKUPS_MAX]
            )
            for outcome in await asyncio.gather(*map(self._fetch_latest_outcome, references)):
                instruction = get_instruction(outcome)
                if not isinstance(outcome, Interim) or instruction is None:
                    continue
                matches_request = request is None or request == instruction.request
                if self.account in all_parties(instruction) and matches_request:
                    pending.append((outcome, instruction))
        now_ms = max(self.checker.time_ms, books_time_ms)
        unexpired_instructions = tuple(
            (outcome, instruction)
            for outcome, instruction in pending
            if instruction.settle_by_ms >= now_ms
        )
        return PendingInstructions(unexpired_instructions, books_time_ms)


def _was_declined_before(outcome: Outcome) -> bool:
    return (
        isinstance(outcome, Rejected)
        and outcome.rejected_before
        and outcome.reason in _TEMPORARY_REASONS
    )
