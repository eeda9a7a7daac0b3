"""Tests for a payment attempted twice with the same idempotency key. Querying the second attempt
returns the outcome of the first.
"""

import time

from tallystick.testing import RunningNetwork
from tallystick.wallet.argument_checks import id_from
from tallystick.wallet.client import Wallet
from tallystick.wallet.core import tx_builder
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.core.signed_transaction import Signed


def tried(wallet: Wallet, payee: bytes, amount: str, later_ms: int) -> Signed:
    """Sign a payment with the idempotency key "invoice-78". Each attempt has a different
    deadline.
    """
    transfer = tx_builder.transfer(
        wallet.terms,
        account=wallet.account,
        creditor=payee,
        amount=amount,
        asset="USD",
        id=id_from("invoice-78"),
        now_ms=time.time_ns() // 1_000_000 + later_ms,
    )
    return wallet.sign(transfer)


async def test_the_outcome_of_a_second_try_is_that_of_the_first(
    tallystick_network: RunningNetwork,
) -> None:
    network, payee = tallystick_network, tallystick_network.account("bank-b")
    network.fund(network.account("bank-a"), "5.00")
    async with network.wallet("bank-a") as payer:
        first, second = (tried(payer, payee, "1.00", later) for later in (0, 1))
        other = tried(payer, payee, "2.00", 2)
        paid = await payer.send(first)
        assert isinstance(paid, Settled)
        for each in (second, other):
            assert isinstance(await payer.send(each), Rejected)
        found = await payer.resolve(second.reference)
        assert isinstance(found, Settled)
        assert (found.settled_before, found.height) == (True, paid.height)
        assert isinstance(await payer.resolve(other.reference), Rejected)
