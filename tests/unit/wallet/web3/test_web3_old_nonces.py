"""A nonce that a node refuses as used is reported as possibly paid, and is not sent elsewhere."""

from unittest.mock import AsyncMock, Mock

import pytest

from tallystick.network.ethereum.addresses import Holder
from tallystick.network.ethereum.contract_calls import Order
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import OutcomeUnknown
from tallystick.wallet.submission.used_ids import NoOutcome, Word
from tallystick.wallet.web3 import payments as module
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster
from tests.unit.wallet.fake_node import refuse_with, reply_received, settle_all
from tests.unit.wallet.networks import small_network

REFUSE_ID = refuse_with(RejectReason.ID_ALREADY_USED)


@pytest.fixture
async def cluster(tmp_path):
    fake_cluster = FakeCluster(small_network(), tmp_path)
    yield fake_cluster
    await fake_cluster.stop()


@pytest.fixture
async def payments(cluster):
    """The payments of a provider whose token cannot look up old ids."""
    wallet = await cluster.start(REFUSE_ID, timeouts=LONG_TIMEOUTS)
    wallet.used_ids.outcome_ever = AsyncMock(return_value=NoOutcome(Word.LEDGER))
    payments = module.Payments(wallet, Mock())
    yield payments
    await payments.close()


async def pay(cluster, payments):
    payer, payee = (Holder(id_, id_) for id_ in (cluster.wallets[0].account, cluster.creditor))
    return await payments.pay(Order(None, payee.address, "USD", 4_00), payer, payee, nonce=7)


async def test_refused_nonce_is_reported_as_possibly_paid(cluster, payments):
    with pytest.raises(RpcError, match=r"may have been made\. Do not pay again"):
        await pay(cluster, payments)
    assert len(cluster.submitted) == 1


async def test_receipt_request_does_not_resend_a_refused_nonce(cluster, payments, monkeypatch):
    monkeypatch.setattr(module, "ACCEPTED_S", 0.3)
    monkeypatch.setattr(module, "RECEIPT_S", 30.0)
    cluster.nodes[0].manner = reply_received
    digest = await pay(cluster, payments)
    for manner in (REFUSE_ID, settle_all):  # the second is a node that lacks the id
        cluster.nodes[0].manner = manner
        with pytest.raises(OutcomeUnknown, match="may have been made"):
            await payments.receipt(digest)
    assert not cluster.ledger.receipts
