"""Concurrent payments share requests, and each keeps its own outcome, error and timeout."""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import pytest
from aiohttp import web

from tallystick import request_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim, Received, Settled
from tallystick.wallet.errors import Denied, NotAccepted, OutcomeUnknown, Unreachable
from tallystick.wallet.submission import batching, merged_requests
from tallystick.wallet.submission.batching import UNMERGED_CALLS_MAX as ALONE
from tests.unit.wallet import test_client
from tests.unit.wallet.fake_node import (
    FakeNode,
    Manner,
    problem,
    queueing,
    received,
    refusing,
    settling,
    silent,
)
from tests.unit.wallet.test_client import HASTE, World, world

__all__ = ["world"]  # pytest fixture

CALM = replace(HASTE, connect_s=30.0, first_s=20.0, attempt_s=30.0, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""
COUNT = 12


def amount_of(raw: bytes) -> int:
    transaction: Any = decode(raw)
    return int(transaction.amount_minor) // 100


def start_payments(world: World, wallet: Wallet, **options: Any) -> list[asyncio.Task[Any]]:
    """Start concurrent payments of 1, 2, … `COUNT` dollars."""
    pay = partial(wallet.pay, world.creditor, asset="USD", **options)
    return [asyncio.create_task(pay(f"{number}.00")) for number in range(1, COUNT + 1)]


async def pay_all(world: World, wallet: Wallet, **options: Any) -> list[Any]:
    return await asyncio.gather(*start_payments(world, wallet, **options), return_exceptions=True)


def if_merged(merged: Manner, alone: Manner = settling) -> Manner:
    return lambda node, raws: (merged if len(raws) > 1 else alone)(node, raws)


def amounts(outcomes: list[Any]) -> list[int]:
    assert all(isinstance(each, Settled) for each in outcomes), outcomes
    return [int(each.amount) for each in outcomes]


async def test_concurrent_payments_share_a_request_and_its_id(world: World) -> None:
    wallet = await world.start(settling, patience=CALM)
    outcomes = await pay_all(world, wallet)
    assert amounts(outcomes) == list(range(1, COUNT + 1))
    assert (len(world.asked), len(world.nodes[0].request_ids)) == (COUNT, ALONE + 1)
    assert {each.request_id for each in outcomes} == set(world.nodes[0].request_ids)
    assert wallet.endpoints.all[0].calls == 0


async def test_a_lone_payment_never_enters_a_batch(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(batching.Batcher, "submit")
    wallet = await world.start(*[settling] * 4, patience=CALM)
    assert await wallet.pay(world.creditor, "1.00", "USD", id="order-1")


async def test_a_request_id_that_the_caller_named_reaches_the_node(world: World) -> None:
    wallet = await world.start(settling, patience=CALM)

    async def pay(name: str) -> str:
        with request_id(name):
            return (await wallet.pay(world.creditor, "1.00", "USD")).request_id

    names = [f"order-{number}" for number in range(COUNT)]
    assert await asyncio.gather(*map(pay, names)) == names
    assert sorted(world.nodes[0].request_ids) == sorted(names)


@pytest.mark.parametrize(
    ("reason", "error"), [(RejectReason.WRONG_KEYS, NotAccepted), (RejectReason.FORBIDDEN, Denied)]
)
async def test_a_refused_payment_gets_its_own_error_and_the_others_settle(
    world: World, reason: RejectReason, error: type[Exception]
) -> None:
    def manner(node: FakeNode, raws: list[bytes]) -> Any:
        if [amount_of(raw) for raw in raws] == [COUNT]:
            return problem(reason, detail="about this payment")
        results = iter(settling(node, [raw for raw in raws if amount_of(raw) != COUNT]))
        refused = {"state": "refused", "reason": reason.code}
        return [refused if amount_of(raw) == COUNT else next(results) for raw in raws]

    wallet = await world.start(*[manner] * 4, patience=CALM)
    *others, last = await pay_all(world, wallet)
    assert amounts(others) == list(range(1, COUNT))
    assert isinstance(last, error)
    assert "about this payment" in str(last)
    assert [each for each, n in Counter(map(amount_of, world.asked)).items() if n > 1] == [COUNT]


def without_receipts(node: FakeNode, raws: list[bytes]) -> Any:
    settling(node, raws)
    return received(node, raws)


def with_swapped_receipts(node: FakeNode, raws: list[bytes]) -> Any:
    return node._binary(raws[1:] + raws[:1], settling(node, raws))


def with_too_few_signatures(node: FakeNode, raws: list[bytes]) -> Any:
    node.ledger.order(raws, RejectReason.INSUFFICIENT_FUNDS, signers=2)
    response = node._binary(raws, settling(node, raws))
    node.ledger.order(raws)
    return response


@pytest.mark.parametrize(
    "merged",
    [
        refusing(RejectReason.OVERLOADED),
        lambda *_: RejectReason.OVERSIZED,
        lambda *_: web.Response(status=413),
        lambda *_: web.Response(body=msgspec.msgpack.encode(((), ()))),
        without_receipts,
        with_swapped_receipts,
        with_too_few_signatures,
    ],
)
async def test_payments_are_sent_alone_if_their_merged_request_proves_nothing(
    world: World, merged: Manner
) -> None:
    wallet = await world.start(if_merged(merged), patience=CALM)
    assert amounts(await pay_all(world, wallet)) == list(range(1, COUNT + 1))
    assert (len(world.asked), len(set(world.asked))) == (2 * COUNT - ALONE, COUNT)


@pytest.mark.parametrize(
    ("merged", "error"),
    [(refusing(RejectReason.OVERLOADED), Denied), (received, OutcomeUnknown)],
)
async def test_a_payment_that_a_node_may_have_kept_is_not_reported_as_refused(
    world: World, merged: Manner, error: type[Exception]
) -> None:
    manner = if_merged(merged, refusing(RejectReason.FORBIDDEN))
    wallet = await world.start(manner, patience=CALM)
    errors = await pay_all(world, wallet)
    assert {type(each) for each in errors[:ALONE]} == {Denied}
    assert {type(each) for each in errors[ALONE:]} == {error}


async def test_merged_payments_fail_over_together(world: World) -> None:
    wallet = await world.start(silent, settling)
    assert amounts(await pay_all(world, wallet)) == list(range(1, COUNT + 1))
    assert len(set(world.asked)) == COUNT


async def test_nothing_was_sent_if_no_node_was_reachable(world: World) -> None:
    wallet = await world.start(settling)
    await world.nodes[0].stop()
    assert {type(each) for each in await pay_all(world, wallet)} == {Unreachable}


@pytest.mark.parametrize(
    ("manner", "wait", "state"), [(received, "received", Received), (queueing, "ordered", Interim)]
)
async def test_merged_payments_wait_for_the_requested_state(
    world: World, manner: Manner, wait: str, state: type
) -> None:
    wallet = await world.start(manner, patience=CALM)
    assert {type(each) for each in await pay_all(world, wallet, wait=wait)} == {state}
    assert len(world.nodes[0].request_ids) == ALONE + 1


async def test_requests_respect_the_size_limit(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merged_requests, "MERGED_TRANSACTIONS_MAX", 4)
    wallet = await world.start(settling, patience=CALM)
    await pay_all(world, wallet)
    assert len(world.nodes[0].request_ids) == ALONE + 2
    wallet.endpoints.all[0].transactions_max = 2
    await pay_all(world, wallet)
    assert len(world.nodes[0].request_ids) == 2 * ALONE + 2 + 4


def gated() -> tuple[Manner, asyncio.Event, Callable[[], None]]:
    """Return a behaviour that holds its responses, an event that is set when a merged request
    arrives, and a function that releases the responses.
    """
    arrived, released = asyncio.Event(), asyncio.Event()

    async def manner(node: FakeNode, raws: list[bytes]) -> Any:
        if len(raws) > 1:
            arrived.set()
        await released.wait()
        return settling(node, raws)

    return manner, arrived, released.set


async def test_cancelling_a_payment_does_not_affect_the_others(world: World) -> None:
    manner, arrived, release = gated()
    wallet = await world.start(manner, patience=CALM)
    tasks = start_payments(world, wallet)
    await asyncio.sleep(0)
    tasks.pop(ALONE).cancel()  # The call that opened the batch, before the batch is sent.
    await arrived.wait()
    tasks.pop(ALONE).cancel()  # A call whose payment is at the node.
    release()
    assert len(amounts(await asyncio.gather(*tasks))) == COUNT - 2
    assert set(range(1, COUNT + 1)) - set(map(amount_of, world.asked)) == {ALONE + 1}


async def test_a_short_timeout_does_not_shorten_the_others(world: World) -> None:
    manner, arrived, release = gated()
    wallet = await world.start(manner, patience=CALM)
    tasks = start_payments(world, wallet)
    hasty = asyncio.create_task(wallet.pay(world.creditor, "99.00", "USD", timeout_s=5))
    await arrived.wait()
    release()
    await asyncio.gather(*tasks, hasty)
    assert world.nodes[0].request_ids.count(hasty.result().request_id) == 1
    assert hasty.result().request_id not in {each.result().request_id for each in tasks}


async def test_closing_the_wallet_leaves_merged_payments_unknown(world: World) -> None:
    manner, arrived, _ = gated()
    wallet = await world.start(manner, patience=CALM)
    tasks = start_payments(world, wallet)
    await arrived.wait()
    await wallet.close()
    errors = await asyncio.gather(*tasks, return_exceptions=True)
    assert {type(each) for each in errors[ALONE:]} == {OutcomeUnknown}
    assert len({each.reference.id for each in errors[ALONE:]}) == COUNT - ALONE


async def test_an_item_that_waits_too_long_is_withdrawn() -> None:
    connected = asyncio.Event()

    async def send(batch: batching.Batch[str, str]) -> list[str]:
        await connected.wait()
        items = batch.seal()
        return ["+".join(items)] * len(items)

    batcher = batching.Batcher(send)
    patient = asyncio.create_task(batcher.submit("key", "patient", 9, 60))
    with pytest.raises(batching.QueueTimeout):
        await batcher.submit("key", "hasty", 9, 0)
    connected.set()
    assert await patient == "patient"


@pytest.mark.parametrize("nodes", ["current", "one lags", "older release"])
async def test_merged_id_lookups_find_an_earlier_payment(
    world: World, monkeypatch: pytest.MonkeyPatch, nodes: str
) -> None:
    current = nodes != "older release"
    monkeypatch.setattr(test_client, "FakeNode", partial(FakeNode, knows_id_lookups=current))
    wallet = await world.start(*[settling] * 4, patience=CALM)
    pay = partial(wallet.pay, world.creditor, "1.00", "USD")
    await pay(id=f"order-{COUNT - 1}")
    world.nodes[0].lags = nodes == "one lags"
    outcomes = await asyncio.gather(*(pay(id=f"order-{number}") for number in range(COUNT)))
    assert [each.settled_before for each in outcomes] == [False] * (COUNT - 1) + [True]
    assert len(world.asked) == COUNT
    if current:
        assert world.nodes[1].id_lookups == [COUNT - ALONE]
        assert world.nodes[1].looked_up <= ALONE + 2


@pytest.mark.parametrize("trouble", ["pruned", "down"])
async def test_one_validator_cannot_declare_merged_ids_unused(
    world: World, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    monkeypatch.setattr(test_client, "FakeNode", partial(FakeNode, knows_id_lookups=True))
    wallet = await world.start(*[settling] * 4, patience=CALM)
    for node in world.nodes[1:]:
        if trouble == "pruned":
            node.pruned, node.pruned_at = True, 1
        else:
            await node.stop()
    pay = partial(wallet.pay, world.creditor, "1.00", "USD")
    calls = (pay(id=f"order-{number}") for number in range(COUNT))
    assert all(
        isinstance(each, Exception) for each in await asyncio.gather(*calls, return_exceptions=True)
    )
    assert world.nodes[0].id_lookups
    assert not world.asked
