"""Tests for a payment attempted twice with the same idempotency key. Querying the second attempt
returns the outcome of the first.
"""

import time

from tallystick.testing import RunningNetwork
from tallystick.wallet.argument_checks import parse_or_generate_id
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed


def sign_attempt(wallet: Wallet, payee: bytes, amount: str, offset_ms: int) -> Signed:
    """Sign a payment with the idempotency key "invoice-78". Each attempt has a different
    deadline.
    """
    transfer = tx_builder.transfer(
        wallet.terms,
        account=wallet.account,
        creditor=payee,
        amount=amount,
        asset="USD",
        id=parse_or_generate_id("invoice-78"),
        now_ms=time.time_ns() // 1_000_000 + offset_ms,
    )
    return wallet.sign(transfer)


async def test_second_attempt_resolves_to_first_outcome(
    tallystick_latest_network: RunningNetwork,
) -> None:
    network, payee = tallystick_latest_network, tallystick_latest_network.account("bank-b")
    network.fund(network.account("bank-a"), "5.00")
    async with network.wallet("bank-a") as payer:
        first, second = (sign_attempt(payer, payee, "1.00", offset_ms) for offset_ms in (0, 1))
        different = sign_attempt(payer, payee, "2.00", 2)
        paid = await payer.send(first)
        assert isinstance(paid, Settled)
        for attempt in (second, different):
            assert isinstance(await payer.send(attempt), Rejected)
        resolved = await payer.fetch_outcome(second.reference)
        assert isinstance(resolved, Settled)
        assert (resolved.settled_before, resolved.height) == (True, paid.height)
        assert isinstance(await payer.fetch_outcome(different.reference), Rejected)
