"""Finds, awaits and recalls payments that are held, queued or otherwise pending."""

from contextlib import suppress

from tallystick.network.wire.ids import AccountId, BodyId, PaymentId
from tallystick.wallet._api.holds import parse_digest
from tallystick.wallet.argument_checks import convert_refusals
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome, Reference
from tallystick.wallet.errors import NotFound, OutcomeUnknown, WalletError


async def find_held_reference(wallet: Wallet, digest: str) -> Reference | None:
    """Look up a held payment's payer account and id in the books service, given its digest.

    Return None if the lookup fails. The payment can still be released or denied in that case.
    """
    with convert_refusals():
        payment_digest = parse_digest(digest)
    with suppress(WalletError):
        payment = (await wallet.books.get_held_payment(payment_digest)).payment
        account = bytes.fromhex(payment.payer.account)
        id_ = bytes.fromhex(payment.id)
        return Reference(AccountId(account), PaymentId(id_), payment_digest, BodyId(b""))
    return None


async def wait_for_outcome_or_state(
    wallet: Wallet, payment: Reference, timeout_s: float | None
) -> Outcome:
    """Return a payment's final outcome, or its current state after the timeout."""
    try:
        return await wallet.wait_for_outcome(payment, timeout_s=timeout_s)
    except OutcomeUnknown:
        return await wallet.fetch_outcome(payment)


async def recall_by_digest(
    wallet: Wallet, holder: str, digest: bytes, id_: str, timeout_s: float | None
) -> Outcome:
    """Recall the payment with this digest that reserves the holder's funds, or raise `NotFound`."""
    for payment in await wallet.reserved_payments(holder):
        if payment.reference.digest == digest:
            return await wallet.recall(payment, id=id_, timeout_s=timeout_s)
    raise NotFound(
        f"no payment with this digest reserves funds of account {holder}; nothing was sent",
        hint="`tallystick controls reserved ACCOUNT` lists the payments that are pending.",
    )
