"""The wallet reports ID_ALREADY_USED as an unknown outcome, unless a quorum refutes it."""

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import OutcomeUnknown, Unreachable
from tests.unit.wallet.fake_cluster import LONG_TIMEOUTS, FakeCluster, make_transfer
from tests.unit.wallet.fake_node import refuse_with, settle_all
from tests.unit.wallet.networks import small_network


@pytest.fixture
async def cluster(tmp_path):
    fake_cluster = FakeCluster(small_network(), tmp_path)
    yield fake_cluster
    await fake_cluster.stop()


@pytest.fixture
async def wallet(cluster):
    """A wallet whose first node refuses every id, while the others would settle it."""
    refuse_id = refuse_with(RejectReason.ID_ALREADY_USED)
    return await cluster.start(refuse_id, *[settle_all] * 3, timeouts=LONG_TIMEOUTS)


def sign_transfers(wallet, cluster):
    return [wallet.sign(make_transfer(wallet, cluster, number)) for number in range(2)]


async def test_unrefuted_report_is_unknown_and_no_other_node_is_tried(cluster, wallet, monkeypatch):
    async def fail_lookup(*_):
        raise Unreachable("too few validators responded")

    monkeypatch.setattr(wallet.used_ids, "outcome_ever", fail_lookup)
    signed = sign_transfers(wallet, cluster)
    errors = await wallet.submit_many(signed)
    with pytest.raises(OutcomeUnknown) as caught:
        await wallet.send(signed[0])
    for error in (*errors, caught.value):
        assert (type(error), error.code) == (OutcomeUnknown, "ID_ALREADY_USED")
    assert [node.asked for node in cluster.nodes[1:]] == [[], [], []]


async def test_one_validator_cannot_stop_a_payment_by_lying(cluster, wallet):
    assert await wallet.pay(cluster.creditor, "4.00", "USD")
    assert cluster.nodes[0].asked


async def test_one_validator_cannot_stop_a_bulk_submission_by_lying(cluster, wallet):
    outcomes = await wallet.submit_many(sign_transfers(wallet, cluster))
    assert [outcome.paid for outcome in outcomes] == [True, True]
    assert cluster.nodes[0].asked
