"""A payment that may still settle is never reported as failed, and retrying as advised pays only
once.
"""

import re

import pytest

from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import OutcomeUnknown
from tests.unit.wallet.fake_node import received, settling
from tests.unit.wallet.test_client import World, world
from tests.unit.wallet.test_used_ids import CALM

__all__ = ["world"]  # pytest fixture


def asked_for(world: World, payer: Wallet, amount: str | None, **how) -> PaymentRequest:
    shop = Wallet(payer.network, world.network.signers[2], now_ms=lambda: world.now_ms)
    return shop.request(amount, "USD", "order-1001", **how)


def ends_after_the_first_answer(wallet: Wallet, manner):
    """Wrap a node behaviour so that the wallet stops waiting after its first response, regardless
    of timing.
    """

    def answer(node, raws):
        wallet.endpoints.closed = True
        return manner(node, raws)

    return answer


async def test_a_payment_that_may_wait_and_got_no_answer_is_not_called_unknown_to_the_ledger(
    world: World,
) -> None:
    wallet = await world.start(received, patience=CALM)
    world.nodes[0].manner = ends_after_the_first_answer(wallet, received)
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(world.creditor, "4.00", "USD", may_wait=True)


async def test_a_donation_without_an_answer_names_the_id_under_which_it_is_repeated(
    world: World,
) -> None:
    wallet = await world.start(received, patience=CALM)
    request = asked_for(world, wallet, None, several=True)
    world.nodes[0].manner = ends_after_the_first_answer(wallet, received)
    with pytest.raises(OutcomeUnknown) as unknown:
        await wallet.pay_request(request, "2.00")
    (id_,) = re.findall(r"id='(\w{64})'", unknown.value.hint)
    wallet.endpoints.closed, world.nodes[0].manner = False, settling
    assert await wallet.pay_request(request, "2.00", id=id_)
    assert len({decode(raw).id for raw in world.asked}) == 1
