"""Implements `eth_sendTransaction`: signs one `Transfer` per call and retries it with the same id
until its outcome is known.

The transaction hash is returned once f+1 validators have stored the payment, or once it may have
reached a node. Receipt requests then resubmit the same bytes, so neither a timeout nor a repeated
request pays twice.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.errors import require_present
from tallystick.network.ethereum.addresses import Holder
from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.ethereum.json_objects import (
    Document,
    receipt_to_json,
    transaction_to_json,
)
from tallystick.network.ethereum.ledger_port import EthereumPayment
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome, Settled, is_final
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, OutcomeUnknown, is_used_id_error

if TYPE_CHECKING:
    from tallystick.network.ethereum.contract_calls import Order
    from tallystick.wallet.client import Wallet

SENT_MAX: Final = 10_000
"""Maximum number of sent payments to cache. Older ones are looked up in the books service."""
ACCEPTED_S: Final = 10.0
"""Seconds to wait for a payment to be accepted. After that, the caller learns the outcome from the
receipt.
"""
RECEIPT_S: Final = 1.0
"""Seconds that one receipt request waits for the outcome. web3.py polls ten times per second."""


@dataclass(slots=True)
class SentPayment:
    """The state of a payment that this provider has sent."""

    payment: EthereumPayment
    """The payment's details. The block fields are placeholders until it has an outcome."""
    signed: Signed | None
    """The signed transaction, or None if the same payment had already been made and nothing was
    signed.
    """
    has_caller_id: bool
    """Whether the id was supplied, for example as a nonce. The same payment may then exist with
    another hash.
    """
    outcome: FinalOutcome | None = None
    send_task: asyncio.Task[Outcome] | None = field(default=None, repr=False)


class Payments:
    """Sends and tracks the payments of one web3 provider."""

    def __init__(self, wallet: "Wallet", assets: AssetRegistry) -> None:
        self._wallet = wallet
        self._assets = assets
        self._sent: BoundedCache[bytes, SentPayment] = BoundedCache(limit=SENT_MAX)
        self._refused_ids: BoundedCache[object, PaymentId] = BoundedCache(limit=SENT_MAX)
        """The ids of payments that nodes refused. A retry reuses the id, because a node may have
        kept the signed bytes.
        """

    async def pay(self, order: "Order", payer: Holder, payee: Holder, nonce: int | None) -> bytes:
        """Send a payment and return its transaction hash.

        With a `nonce`, the payment is idempotent across all callers, and a repeat returns the
        original hash.
        """
        payment_key = payee.account, order.asset, order.amount_minor
        payment_id = (
            self._refused_ids.pop(payment_key, None)
            if nonce is None
            else nonce_to_payment_id(nonce)
        )
        signed_copies: list[Signed] = []

        try:
            outcome = await self._submit(order, payee, payment_id, signed_copies.append)
        except OutcomeUnknown as error:
            # An earlier identical payment is still held, or an old payment had this nonce.
            if not signed_copies or is_used_id_error(error):
                raise RpcError(REFUSED, f"{error.message} {error.hint}") from None
            outcome = None  # It may still settle. Receipt requests continue the submission.
        except (NotAccepted, Denied):
            if nonce is None and signed_copies:
                self._refused_ids.put(payment_key, signed_copies[-1].reference.id)
            raise
        signed = signed_copies[-1] if signed_copies else None
        if outcome is None:
            transaction = require_present(signed, "a sent payment has no signed transaction")
            digest = transaction.reference.digest
        else:
            digest = outcome.reference.digest
        payment = _build_pending_payment(order, payer, payee, digest)
        sent_payment = SentPayment(payment, signed, has_caller_id=payment_id is not None)
        if outcome is None:
            self._ensure_send_task(sent_payment)
        elif is_final(outcome):
            sent_payment.outcome = outcome
        self._sent.put(payment.digest, sent_payment)
        return payment.digest

    async def _submit(
        self,
        order: "Order",
        payee: Holder,
        payment_id: PaymentId | None,
        on_signed: Callable[[Signed], None],
    ) -> Outcome | None:
        """Submit a payment and wait until validators have accepted it. If the caller chose the
        payment's id, wait for the final outcome instead.
        """
        return await self._wallet.pay(
            AccountId(payee.account),
            self._wallet.terms.text(order.amount_minor, order.asset),
            order.asset,
            id=payment_id,
            wait="accepted" if payment_id is None else "final",
            timeout_s=ACCEPTED_S,
            keep=on_signed,
        )

    def transaction(self, digest: bytes) -> Document | None:
        """Return the pending transaction with this hash, or None if this provider did not send it
        or it has an outcome.
        """
        sent = self._sent.get(digest)
        if sent is None or sent.outcome is not None:
            return None
        return transaction_to_json(sent.payment, self._assets, pending=True)

    def is_tracked(self, digest: bytes) -> bool:
        """Return whether this provider sent the transaction and still tracks it."""
        return digest in self._sent

    async def receipt(self, digest: bytes) -> Document | None:
        """Return the Ethereum receipt for a payment that this provider sent, built from the
        verified ledger receipt. Return None while it is pending.
        """
        sent_payment = self._sent[digest]
        if sent_payment.outcome is None:
            send_task = self._ensure_send_task(sent_payment)
            await asyncio.wait({send_task}, timeout=RECEIPT_S)
            if not send_task.done():
                return None
            # After a failure, the next request sends again, unless a node has refused the nonce as
            # used: the next node may lack it and pay twice.
            error = None if send_task.cancelled() else send_task.exception()
            if not (isinstance(error, OutcomeUnknown) and is_used_id_error(error)):
                sent_payment.send_task = None
            outcome = send_task.result()
            if sent_payment.has_caller_id and sent_payment.signed is not None:
                outcome = await self._wallet.find_original_outcome(
                    decode(sent_payment.signed.raw), outcome
                )
            if not is_final(outcome):
                return None
            sent_payment.outcome = outcome
        return receipt_to_json(
            _with_block_fields(sent_payment.payment, sent_payment.outcome), self._assets
        )

    def _ensure_send_task(self, sent: SentPayment) -> asyncio.Task[Outcome]:
        if sent.send_task is None:
            signed = require_present(sent.signed, "a pending payment has no signed transaction")
            sent.send_task = asyncio.create_task(self._wallet.send(signed))
        return sent.send_task

    async def close(self) -> None:
        """Stop tracking pending payments. Those already submitted can still settle."""
        tasks = [sent.send_task for sent in self._sent.values() if sent.send_task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def nonce_to_payment_id(nonce: int) -> PaymentId:
    if not 0 <= nonce < 2**64:
        raise RpcError(REFUSED, "The nonce must be less than 2**64.")
    return PaymentId(nonce.to_bytes(32))


def _build_pending_payment(
    order: "Order", payer: Holder, payee: Holder, digest: bytes
) -> EthereumPayment:
    return EthereumPayment(
        digest=digest,
        height=0,
        index=0,
        link=bytes(32),
        time_ms=0,
        payer=payer.address,
        payee=payee.address,
        asset=order.asset,
        amount_minor=order.amount_minor,
        settled=False,
    )


def _with_block_fields(payment: EthereumPayment, outcome: FinalOutcome) -> EthereumPayment:
    """Fill in a payment's block fields from its outcome. Raise `RpcError` if it was never
    ordered.
    """
    receipt = outcome.receipt
    if receipt is None:
        raise RpcError(
            REFUSED,
            "This payment expired before it was ordered and can never settle. No money moved; "
            "send it again.",
        )
    header = receipt.block.header
    return replace(
        payment,
        digest=outcome.reference.digest,
        height=receipt.outcome.height,
        index=receipt.outcome.index,
        link=compute_link(header, receipt.block.result),
        time_ms=header.time_ms,
        settled=isinstance(outcome, Settled),
        reason=receipt.outcome.reason,
    )
