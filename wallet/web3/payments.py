"""Pays what web3.py sends as `eth_sendTransaction`: one signed Transfer for each, pursued under one id until its outcome is known.

Decided here: the hash is given back once the payment cannot get lost (f+1 members hold it), or once it may have reached a node. From then
on asking for the receipt goes on with the same bytes. So no time-out and no repeated request pays twice.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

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
"""Payments whose outcome is remembered. The books know the others."""
ACCEPTED_S: Final = 10.0
"""How long to wait until a payment cannot get lost. After that its receipt tells."""
RECEIPT_S: Final = 1.0
"""How long one question for a receipt waits for it: web3.py asks ten times a second."""


@dataclass(slots=True)
class Sent:
    """A payment that this provider has made."""

    payment: EthereumPayment
    """Its block is not known before its outcome."""
    signed: Signed | None
    """None if the same payment had been made before, so that nothing was signed."""
    named: bool
    """By a nonce: the same payment may have been made before, with another hash."""
    outcome: FinalOutcome | None = None
    pursuit: asyncio.Task[Outcome] | None = field(default=None, repr=False)


class Payments:
    """Those of one provider."""

    def __init__(self, wallet: "Wallet", assets: "Assets") -> None:
        self._wallet = wallet
        self._assets = assets
        self._sent: OrderedDict[bytes, Sent] = OrderedDict()
        self._refused: OrderedDict[object, PaymentId] = OrderedDict()
        """Payments that nodes have refused, and their ids. Whoever makes one again does so under the same id: a node may have kept the bytes."""

    async def pay(
        self, order: "Order", payer: "Holder", payee: "Holder", nonce: int | None
    ) -> bytes:
        """Pay, and return the hash. With a `nonce` the same payment is made once, whoever asks for it and however often: its first hash comes
        back."""
        wish = payee.account, order.asset, order.amount_minor
        named = self._refused.pop(wish, None) if nonce is None else id_of_nonce(nonce)
        kept: list[Signed] = []

        try:
            outcome = await self._hand_over(order, payee, named, kept.append)
        except OutcomeUnknown as unknown:
            if not kept:  # it was made before, and still waits
                raise RpcError(REFUSED, f"{unknown.message} {unknown.hint}") from None
            outcome = None  # it may settle: whoever asks for the receipt goes on
        except (NotAccepted, Denied):
            if nonce is None and kept:
                self._refused[wish] = kept[-1].reference.id
                if len(self._refused) > SENT_MAX:
                    self._refused.popitem(last=False)
            raise
        signed = kept[-1] if kept else None
        if outcome is None:
            digest = present(signed, "a payment without its bytes").reference.digest
        else:
            digest = outcome.reference.digest
        payment = _ordered_later(order, payer, payee, digest)
        sent = Sent(payment, signed, named is not None)
        if outcome is None:
            self._pursue(sent)
        elif is_final(outcome):
            sent.outcome = outcome
        self._sent[payment.digest] = sent
        if len(self._sent) > SENT_MAX:
            self._sent.popitem(last=False)
        return payment.digest

    async def _hand_over(
        self,
        order: "Order",
        payee: "Holder",
        named: PaymentId | None,
        keep: Callable[[Signed], None],
    ) -> Outcome | None:
        """Pay, until it cannot get lost; under an id that is `named`, until it is final."""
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
        """The transaction while it has no outcome; None for one that this provider did not make, or whose block is known."""
        sent = self._sent.get(digest)
        if sent is None or sent.outcome is not None:
            return None
        return transaction_document(sent.payment, self._assets, pending=True)

    def is_ours(self, digest: bytes) -> bool:
        """Whether `receipt` can tell."""
        return digest in self._sent

    async def receipt(self, digest: bytes) -> Document | None:
        """The receipt of a payment of ours, made from the ledger's own, which has been verified; None while it has no outcome."""
        sent = self._sent[digest]
        if sent.outcome is None:
            pursuit = self._pursue(sent)
            await asyncio.wait({pursuit}, timeout=RECEIPT_S)
            if not pursuit.done():
                return None
            sent.pursuit = None  # whatever went wrong, the next question tries again
            outcome = pursuit.result()
            if sent.named and sent.signed is not None:
                outcome = await self._wallet.first_outcome(decode(sent.signed.raw), outcome)
            if not is_final(outcome):
                return None
            sent.outcome = outcome
        return receipt_document(_ordered(sent.payment, sent.outcome), self._assets)

    def _pursue(self, sent: Sent) -> asyncio.Task[Outcome]:
        if sent.pursuit is None:
            signed = present(sent.signed, "a payment without an outcome and without its bytes")
            sent.pursuit = asyncio.create_task(self._wallet.send(signed))
        return sent.pursuit

    async def close(self) -> None:
        """Stop asking. What was sent settles all the same."""
        pursuits = [each.pursuit for each in self._sent.values() if each.pursuit is not None]
        for each in pursuits:
            each.cancel()
        await asyncio.gather(*pursuits, return_exceptions=True)


def id_of_nonce(nonce: int) -> PaymentId:
    """The id under which an account pays with this nonce."""
    if not 0 <= nonce < 2**64:
        raise RpcError(REFUSED, "A nonce is less than 2**64.")
    return PaymentId(nonce.to_bytes(32))


def _ordered_later(
    order: "Order", payer: "Holder", payee: "Holder", digest: bytes
) -> EthereumPayment:
    """The payment before it has a block."""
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
    """The payment with its place on the ledger. `RpcError` if it never got one."""
    receipt = outcome.receipt
    if receipt is None:
        raise RpcError(
            REFUSED,
            "This payment was not ordered before its deadline and never can be. No money moved: pay again.",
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
    )
