"""A payment uses one request id for every node, and the id is included in its outcome or error."""

from contextvars import copy_context

import pytest

from tallystick import request_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.errors import NotAccepted
from tests.unit.wallet.fake_cluster import FakeCluster, fake_cluster, make_transfer
from tests.unit.wallet.fake_node import never_respond, refuse_with, settle_all

__all__ = ["fake_cluster"]  # pytest fixture


async def test_request_id_is_shared_by_all_nodes_and_outcome(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(never_respond, settle_all)
    outcome = await wallet.pay(fake_cluster.creditor, "4.00", "USD")
    assert isinstance(outcome, Settled)
    assert {sent_id for node in fake_cluster.nodes for sent_id in node.request_ids} == {
        outcome.request_id
    }
    assert all(node.request_ids for node in fake_cluster.nodes)
    assert (await wallet.pay(fake_cluster.creditor, "5.00", "USD")).request_id != outcome.request_id


async def test_caller_can_set_request_id(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all)
    with request_id("order-4711"):
        outcome = await wallet.pay(fake_cluster.creditor, "4.00", "USD")
    assert (outcome.request_id, set(fake_cluster.nodes[0].request_ids)) == (
        "order-4711",
        {"order-4711"},
    )


async def test_error_carries_request_id(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(refuse_with(RejectReason.OVERLOADED))
    with pytest.raises(NotAccepted) as exc_info, request_id("order-4712"):
        await wallet.pay(fake_cluster.creditor, "4.00", "USD", timeout_s=0.1)
    assert exc_info.value.request_id == "order-4712"


async def test_bulk_payments_share_request_id(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all)
    signed = [wallet.sign(make_transfer(wallet, fake_cluster, number)) for number in (1, 2)]
    outcomes = await wallet.submit_many(signed)
    assert len({outcome.request_id for outcome in outcomes}) == 1
    assert outcomes[0].request_id


async def test_individual_retries_of_bulk_submission_are_marked(fake_cluster: FakeCluster) -> None:
    """Otherwise the node would log their outcomes, which can reveal a sanctions hit."""

    def settle_only_json(node, transactions):
        is_json = node.submissions[-1][0] == "application/json"
        return settle_all(node, transactions) if is_json else [{"state": "received"}]

    wallet = await fake_cluster.start(settle_only_json)
    (outcome,) = await wallet.submit_many([wallet.sign(make_transfer(wallet, fake_cluster))])
    assert isinstance(outcome, Settled)
    assert fake_cluster.nodes[0].submissions[-1] == ("application/json", "bulk")


@pytest.mark.parametrize("named", ["a b", "a\nb", "é", "a" * 65])
def test_invalid_request_id_is_refused(named: str) -> None:
    with pytest.raises(ValueError, match="1 to 64"), request_id(named):
        pass


def test_nested_context_inherits_request_id_by_default() -> None:
    with request_id("outer"):
        with request_id() as inner:
            assert inner == "outer"
        with request_id("own") as inner:
            assert inner == "own"
        assert copy_context().run(lambda: request_id().__enter__()) == "outer"
