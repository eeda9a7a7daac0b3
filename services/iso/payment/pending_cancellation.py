"""Cancels a payment that the ledger has queued or held.

From protocol level 8, one key of an account with signing limits may do that. Below it, the
cancellation needs the account's full threshold, so the gateway lists it for approval.
"""

from dataclasses import dataclass
from typing import Final

import structlog
from msgspec import structs
from sqlalchemy import Connection, select

from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import PaymentId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Decide, Instruction, Payment, Resolve, Ruling
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.services.database.store.approvals import StepAction
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.iso.payment.approval_requests import PaymentApprovals
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.hold_builder import build_hold_decision
from tallystick.wallet.core.instruction_builder import build_resolve_transaction, derive_pending_key
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.errors import NotAccepted
from tallystick.wallet.keys.external import run_signing

REQUESTS_MAX: Final = 32
"""How often one cancellation is listed. It is listed again when its approval has expired."""

_CANCELLATION_ID: Final = Tag(b"tallystick/iso/cancellation")

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class PendingCanceller:
    """Cancels the pending payments of one account."""

    wallet: Wallet
    database: Database
    approvals: PaymentApprovals

    async def cancel(self, pending: Interim, timeout_s: float) -> None:
        """Try to cancel a payment, unless a sanctions hit has stopped it. The caller reads the
        result from the payment's own outcome.

        Raises:
            WalletError: The cancellation was not sent, or its outcome is unknown.
        """
        payment, digest = decode(pending.receipt.transaction), pending.reference.digest
        if not isinstance(payment, Instruction | Payment):
            return
        if await self.database.read(_has_uncleared_hit, digest):
            return
        try:
            await self.wallet.cancel(pending, timeout_s=timeout_s)
        except NotAccepted as refusal:
            if refusal.reason is not RejectReason.WRONG_KEYS:
                raise
            await self._request_approval(payment, digest)

    async def _request_approval(self, payment: Instruction | Payment, digest: bytes) -> None:
        """List the cancellation, unless it is listed already or a person has declined it."""
        wallet, now_ms = self.wallet, self.wallet.now_ms()
        ids = [_CANCELLATION_ID.hash(digest + bytes([number])) for number in range(REQUESTS_MAX)]
        listed = await self.approvals.list_by_id(ids)
        if len(listed) >= REQUESTS_MAX or any(
            approval.is_live(now_ms) or approval.steps[-1].action is StepAction.DECLINED
            for approval in listed
        ):
            return
        draft = self._build_cancellation(payment, digest, PaymentId(ids[len(listed)]), now_ms)
        if await wallet.signatures_required(draft) > 1:
            draft = structs.replace(draft, valid_until_ms=now_ms + self.approvals.validity_ms)
            await self.approvals.request(
                [(await run_signing(wallet.signer, wallet.sign, draft), None)]
            )
            log.warning("a cancellation awaits a second person", payment=payment.id.hex())

    def _build_cancellation(
        self, payment: Instruction | Payment, digest: bytes, id_: PaymentId, now_ms: int
    ) -> Resolve | Decide:
        terms, account = self.wallet.terms, self.wallet.account
        if isinstance(payment, Instruction):
            key = derive_pending_key(payment, digest)
            return build_resolve_transaction(
                terms, key, ResolveAction.CANCEL, account=account, id=id_, now_ms=now_ms
            )
        return build_hold_decision(
            terms,
            account=account,
            payment=TxDigest(digest),
            creditor=payment.creditor,
            asset=payment.asset,
            amount_minor=payment.amount_minor,
            ruling=Ruling.CANCEL,
            id=id_,
            now_ms=now_ms,
        )


def _has_uncleared_hit(connection: Connection, digest: bytes) -> bool:
    """Return whether a hit has stopped a payment. The ledger may not have its pause yet."""
    hits = (
        select(HITS.c.id)
        .join(BLOCKED, BLOCKED.c.hit == HITS.c.id)
        .where(BLOCKED.c.digest == digest, HITS.c.state != "cleared")
    )
    return connection.scalar(hits.limit(1)) is not None
