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
from tallystick.network.ethereum.errors import REFUSED, RpcError
from tallystick.network.ethereum.json_objects import (
    Document,
    receipt_document,
    transaction_document,
)
from tallystick.network.ethereum.ledger_port import EthereumPayment
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import present
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome, Settled, is_final
from tallystick.wallet.core.signed_transaction import Signed
from tallystick.wallet.errors import Denied, NotAccepted, OutcomeUnknown

if TYPE_CHECKING:
    from tallystick.network.ethereum.addresses import Holder
    from tallystick.network.ethereum.contract_calls import Order
    from tallystick.network.ethereum.erc20 import Assets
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
class Sent:
    """The state of a payment that this provider has sent."""

    payment: EthereumPayment
    """The payment's details. The block fields are placeholders until it has an outcome."""
    signed: Signed | None
    """The signed transaction, or None if the same payment had already been made and nothing was
    signed.
    """
    named: bool
    """Whether the id was supplied, for example as a nonce. The same payment may then exist with
    another hash.
    """
    outcome: FinalOutcome | None = None
    pursuit: asyncio.Task[Outcome] | None = field(default=None, repr=False)


class Payments:
    """Sends and tracks the payments of one web3 provider."""

    def __init__(self, wallet: "Wallet", assets: "Assets") -> None:
        self._wallet = wallet
        self._assets = assets
        self._sent: BoundedCache[bytes, Sent] = BoundedCache(limit=SENT_MAX)
        self._refused: BoundedCache[object, PaymentId] = BoundedCache(limit=SENT_MAX)
        """The ids of payments that nodes refused. A retry reuses the id, because a node may have
        kept the signed bytes.
        """

    async def pay(
        self, order: "Order", payer: "Holder", payee: "Holder", nonce: int | None
    ) -> bytes:
        """Send a payment and return its transaction hash.

        With a `nonce`, the payment is idempotent across all callers, and a repeat returns the
        original hash.
        """
        wish = payee.account, order.asset, order.amount_minor
        named = self._refused.pop(wish, None) if nonce is None else id_of_nonce(nonce)
        kept: list[Signed] = []

        try:
            outcome = await self._hand_over(order, payee, named, kept.append)
        except OutcomeUnknown as unknown:
            if not kept:  # An earlier identical payment is still held.
                raise RpcError(REFUSED, f"{unknown.message} {unknown.hint}") from None
            outcome = None  # It may still settle. Receipt requests continue the submission.
        except (NotAccepted, Denied):
            if nonce is None and kept:
                self._refused.put(wish, kept[-1].reference.id)
            raise
        signed = kept[-1] if kept else None
        if outcome is None:
            digest = present(signed, "a sent payment has no signed transaction").reference.digest
        else:
            digest = outcome.reference.digest
        payment = _ordered_later(order, payer, payee, digest)
        sent = Sent(payment, signed, named is not None)
        if outcome is None:
            self._pursue(sent)
        elif is_final(outcome):
            sent.outcome = outcome
        self._sent.put(payment.digest, sent)
        return payment.digest

    async def _hand_over(
        self,
        order: "Order",
        payee: "Holder",
        named: PaymentId | None,
        keep: Callable[[Signed], None],
    ) -> Outcome | None:
        """Submit a payment and wait until validators have accepted it. If the caller chose the
        payment's id, wait for the final outcome instead.
        """
        return await self._wallet.pay(
            AccountId(payee.account),
            self._wallet.terms.text(order.amount_minor, order.asset),
            order.asset,
            id=named,
            wait="accepted" if named is None else "final",
            timeout_s=ACCEPTED_S,
            keep=keep,
        )

    def transaction(self, digest: bytes) -> Document | None:
        """Return the pending transaction with this hash, or None if this provider did not send it
        or it has an outcome.
        """
        sent = self._sent.get(digest)
        if sent is None or sent.outcome is not None:
            return None
        return transaction_document(sent.payment, self._assets, pending=True)

    def is_ours(self, digest: bytes) -> bool:
        """Return whether this provider sent the transaction and still tracks it."""
        return digest in self._sent

    async def receipt(self, digest: bytes) -> Document | None:
        """Return the Ethereum receipt for a payment that this provider sent, built from the
        verified ledger receipt. Return None while it is pending.
        """
        sent = self._sent[digest]
        if sent.outcome is None:
            pursuit = self._pursue(sent)
            await asyncio.wait({pursuit}, timeout=RECEIPT_S)
            if not pursuit.done():
                return None
            sent.pursuit = None  # If the task failed, the next request starts a new one.
            outcome = pursuit.result()
            if sent.named and sent.signed is not None:
                outcome = await self._wallet.first_outcome(decode(sent.signed.raw), outcome)
            if not is_final(outcome):
                return None
            sent.outcome = outcome
        return receipt_document(_ordered(sent.payment, sent.outcome), self._assets)

    def _pursue(self, sent: Sent) -> asyncio.Task[Outcome]:
        if sent.pursuit is None:
            signed = present(sent.signed, "a pending payment has no signed transaction")
            sent.pursuit = asyncio.create_task(self._wallet.send(signed))
        return sent.pursuit

    async def close(self) -> None:
        """Stop tracking pending payments. Those already submitted can still settle."""
        pursuits = [each.pursuit for each in self._sent.values() if each.pursuit is not None]
        for each in pursuits:
            each.cancel()
        await asyncio.gather(*pursuits, return_exceptions=True)


def id_of_nonce(nonce: int) -> PaymentId:
    """Convert an Ethereum nonce to a payment id."""
    if not 0 <= nonce < 2**64:
        raise RpcError(REFUSED, "The nonce must be less than 2**64.")
    return PaymentId(nonce.to_bytes(32))


def _ordered_later(
    order: "Order", payer: "Holder", payee: "Holder", digest: bytes
) -> EthereumPayment:
    """Build a pending payment, with placeholders for its block fields."""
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


def _ordered(payment: EthereumPayment, outcome: FinalOutcome) -> EthereumPayment:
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
        link=link_of(header, receipt.block.result),
        time_ms=header.time_ms,
        settled=isinstance(outcome, Settled),
        reason=receipt.outcome.reason,
    )
