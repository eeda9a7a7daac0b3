"""A payment uses one request id for every node, and the id is included in its outcome or error."""

from contextvars import copy_context

import pytest

from tallystick import request_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.errors import NotTaken
from tests.unit.wallet.fake_node import refusing, settling, silent
from tests.unit.wallet.test_client import World, decode_unsigned, world

__all__ = ["world"]  # pytest fixture


async def test_a_payment_has_one_id_at_every_node_and_in_its_outcome(world: World) -> None:
    wallet = await world.start(silent, settling)
    outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert isinstance(outcome, Settled)
    assert {each for node in world.nodes for each in node.request_ids} == {outcome.request_id}
    assert all(node.request_ids for node in world.nodes)
    assert (await wallet.pay(world.creditor, "5.00", "USD")).request_id != outcome.request_id


async def test_the_caller_may_name_it(world: World) -> None:
    wallet = await world.start(settling)
    with request_id("order-4711"):
        outcome = await wallet.pay(world.creditor, "4.00", "USD")
    assert (outcome.request_id, set(world.nodes[0].request_ids)) == ("order-4711", {"order-4711"})


async def test_an_error_names_it_too(world: World) -> None:
    wallet = await world.start(refusing(RejectReason.OVERLOADED))
    with pytest.raises(NotTaken) as caught, request_id("order-4712"):
        await wallet.pay(world.creditor, "4.00", "USD", timeout_s=0.1)
    assert caught.value.request_id == "order-4712"


async def test_many_payments_of_one_call_share_it(world: World) -> None:
    wallet = await world.start(settling)
    signed = [wallet.sign(decode_unsigned(wallet, world, number)) for number in (1, 2)]
    ends = await wallet.submit_many(signed)
    assert len({each.request_id for each in ends}) == 1
    assert ends[0].request_id


@pytest.mark.parametrize("named", ["a b", "a\nb", "é", "a" * 65])
def test_an_id_that_nodes_would_replace_is_refused(named: str) -> None:
    with pytest.raises(ValueError, match="1 to 64"), request_id(named):
        pass


def test_an_inner_block_has_the_id_of_the_outer_one_unless_it_is_named() -> None:
    with request_id("outer"):
        with request_id() as inner:
            assert inner == "outer"
        with request_id("own") as inner:
            assert inner == "own"
        assert copy_context().run(lambda: request_id().__enter__()) == "outer"
