"""A payment that may still settle is never reported as failed, and retrying as advised pays only
once.
"""

import re

import pytest

from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.errors import OutcomeUnknown
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster, fake_cluster
from tests.unit.wallet.fake_node import reply_received, settle_all

__all__ = ["fake_cluster"]  # pytest fixture


def make_payment_request(
    fake_cluster: FakeCluster, payer: Wallet, amount: str | None, **options
) -> PaymentRequest:
    shop = Wallet(
        payer.network, fake_cluster.network.signers[2], now_ms=lambda: fake_cluster.now_ms
    )
    return shop.request(amount, "USD", "order-1001", **options)


def stop_after_first_response(wallet: Wallet, behaviour):
    """Wrap a node behaviour so that the wallet stops waiting after its first response, regardless
    of timing.
    """

    def respond(node, transactions):
        wallet.endpoints.closed = True
        return behaviour(node, transactions)

    return respond


async def test_unanswered_payment_that_may_be_held_raises_outcome_unknown(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(reply_received, timeouts=LONG_TIMEOUTS)
    fake_cluster.nodes[0].manner = stop_after_first_response(wallet, reply_received)
    with pytest.raises(OutcomeUnknown):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", allow_hold=True)


async def test_donation_with_unknown_outcome_reports_id_for_retry(
    fake_cluster: FakeCluster,
) -> None:
    wallet = await fake_cluster.start(reply_received, timeouts=LONG_TIMEOUTS)
    request = make_payment_request(fake_cluster, wallet, None, several=True)
    fake_cluster.nodes[0].manner = stop_after_first_response(wallet, reply_received)
    with pytest.raises(OutcomeUnknown) as exc_info:
        await wallet.pay_request(request, "2.00")
    (id_,) = re.findall(r"id='(\w{64})'", exc_info.value.hint)
    wallet.endpoints.closed, fake_cluster.nodes[0].manner = False, settle_all
    assert await wallet.pay_request(request, "2.00", id=id_)
    assert len({decode(raw).id for raw in fake_cluster.submitted}) == 1
