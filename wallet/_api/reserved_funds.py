"""`Wallet` methods with which the freeze authority reaches reserved funds.

    for payment in await authority.reserved_payments(account):
        await authority.recall(payment)

A recalled payment's funds return to the payer's account, where the order covers them.
"""

import asyncio

from tallystick.network.wire.ids import AccountId, BodyId, PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Payment
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.wallet._api.instructions import LOOKUPS_MAX
from tallystick.wallet._api.submission import SubmissionMixin
from tallystick.wallet.argument_checks import parse_account_id, parse_or_generate_id
from tallystick.wallet.core import instruction_builder
from tallystick.wallet.core.instruction_builder import PendingKey
from tallystick.wallet.core.outcomes import Interim, Outcome, Reference
from tallystick.wallet.errors import NotSent


class ReservedFundsMixin(SubmissionMixin):
    """The `Wallet` methods that list and recall the payments that reserve an account's funds."""

    async def reserved_payments(self, holder: AccountId | str) -> list[Interim]:
        """List the held payments, authorizations and deal commitments that reserve an account's
        funds.

        The list comes from the books service. Each entry is verified against its receipt. The
        access token must belong to the account's bank or a regulator.

        Args:
            holder: The paying account.

        Returns:
            The pending payments, oldest first.

        Raises:
            NotSent: `holder` is malformed.
            BadFile: No books service (indexer) is configured in `network.json`.
            Denied: The access token is invalid or lacks permission to read this account.
            Untrusted: A response failed verification.
            Unreachable: The books service or the nodes did not respond.
        """
        self._check_open()
        payer = parse_account_id(holder)
        pending_entries, _ = await self.books.fetch_pending(payer, None)
        ids_by_digest = {
            digest: payment_id
            for account, payment_id, digest in pending_entries
            if account == payer
        }
        for case in await self.books.list_held_payments():
            if case.payment.payer.account == payer.hex():
                ids_by_digest[bytes.fromhex(case.digest)] = bytes.fromhex(case.payment.id)
        references = [
            Reference(payer, PaymentId(payment_id), TxDigest(digest), BodyId(b""))
            for digest, payment_id in ids_by_digest.items()
        ]
        held_outcomes: list[Interim] = []
        for start in range(0, len(references), LOOKUPS_MAX):
            lookups = map(self._fetch_latest_outcome, references[start : start + LOOKUPS_MAX])
            held_outcomes += [
                outcome
                for outcome in await asyncio.gather(*lookups)
                if isinstance(outcome, Interim) and outcome.state == "held"
            ]
        return sorted(held_outcomes, key=_ledger_position)

    async def recall(
        self,
        payment: Interim,
        *,
        id: PaymentId | str | None = None,  # noqa: A002  # same keyword as in `pay`
        timeout_s: float | None = None,
    ) -> Outcome:
        """Deny a pending payment as the freeze authority, so that its funds can be seized.

        A freeze order must already block either all of the payer's debits, or an amount greater
        than the payer's available balance in the payment's asset. The funds return to the payer at
        the end of the block.

        Args:
            payment: An entry of `reserved_payments`, or a pending outcome from `fetch_outcome`.
            id: The idempotency key (see `Wallet.pay`). Random by default.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The outcome of the recall. The reason NOT_PENDING means that the payment is already
            final, or that no freeze order from the wallet's account covers the payment's funds.

        Raises:
            NotSent: The payment is not pending.
            NotAccepted: The validators refused to include the transaction in a block.
            OutcomeUnknown: The transaction may still settle. Pass the error to `fetch_outcome`.
        """
        draft = instruction_builder.build_resolve_transaction(
            self.terms,
            _build_pending_key(payment),
            ResolveAction.DENY,
            account=self.account,
            id=parse_or_generate_id(id),
            now_ms=self._reference_time_ms(),
        )
        return await self._sign_and_send(draft, timeout_s, has_explicit_id=id is not None)


def _ledger_position(payment: Interim) -> tuple[int, int]:
    return payment.receipt.outcome.height, payment.receipt.outcome.index


def _build_pending_key(payment: Outcome) -> PendingKey:
    """Return the fields that identify a pending payment. Raise `NotSent` if it is not pending."""
    if isinstance(payment, Interim):
        transaction = decode(payment.receipt.transaction)
        digest = payment.reference.digest
        if isinstance(transaction, Instruction):
            return instruction_builder.derive_pending_key(transaction, digest)
        if isinstance(transaction, Payment):
            return PendingKey(
                transaction.account,
                transaction.id,
                digest,
                transaction.asset,
                transaction.amount_minor,
            )
    raise NotSent(RejectReason.NOT_PENDING, "the payment is not pending; nothing was sent")
