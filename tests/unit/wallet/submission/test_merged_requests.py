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
from tests.unit.wallet.fake_cluster import SHORT_TIMEOUTS, FakeCluster, fake_cluster
from tests.unit.wallet.fake_node import (
    FakeNode,
    NodeBehavior,
    never_respond,
    problem_response,
    queue_all,
    refuse_with,
    reply_received,
    settle_all,
)

__all__ = ["fake_cluster"]  # pytest fixture

LONG_TIMEOUTS = replace(SHORT_TIMEOUTS, connect_s=30.0, first_s=20.0, attempt_s=30.0, answer_s=30.0)
"""Timeouts long enough that no response is missed on a busy machine."""
COUNT = 12


def whole_amount(raw: bytes) -> int:
    transaction: Any = decode(raw)
    return int(transaction.amount_minor) // 100


def start_payments(
    fake_cluster: FakeCluster, wallet: Wallet, **options: Any
) -> list[asyncio.Task[Any]]:
    """Start concurrent payments of 1, 2, … `COUNT` dollars."""
    pay = partial(wallet.pay, fake_cluster.creditor, asset="USD", **options)
    return [asyncio.create_task(pay(f"{number}.00")) for number in range(1, COUNT + 1)]


async def pay_all(fake_cluster: FakeCluster, wallet: Wallet, **options: Any) -> list[Any]:
    return await asyncio.gather(
        *start_payments(fake_cluster, wallet, **options), return_exceptions=True
    )


def branch_on_merged(merged: NodeBehavior, alone: NodeBehavior = settle_all) -> NodeBehavior:
    return lambda node, transactions: (merged if len(transactions) > 1 else alone)(
        node, transactions
    )


def settled_amounts(outcomes: list[Any]) -> list[int]:
    assert all(isinstance(outcome, Settled) for outcome in outcomes), outcomes
    return [int(outcome.amount) for outcome in outcomes]


async def test_concurrent_payments_share_request_and_id(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
    outcomes = await pay_all(fake_cluster, wallet)
    assert settled_amounts(outcomes) == list(range(1, COUNT + 1))
    assert (len(fake_cluster.submitted), len(fake_cluster.nodes[0].request_ids)) == (
        COUNT,
        ALONE + 1,
    )
    assert {outcome.request_id for outcome in outcomes} == set(fake_cluster.nodes[0].request_ids)
    assert wallet.endpoints.all[0].calls == 0


async def test_single_payment_is_never_batched(
    fake_cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(batching.Batcher, "submit")
    wallet = await fake_cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    assert await wallet.pay(fake_cluster.creditor, "1.00", "USD", id="order-1")


async def test_caller_request_id_reaches_node(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)

    async def pay(name: str) -> str:
        with request_id(name):
            return (await wallet.pay(fake_cluster.creditor, "1.00", "USD")).request_id

    names = [f"order-{number}" for number in range(COUNT)]
    assert await asyncio.gather(*map(pay, names)) == names
    assert sorted(fake_cluster.nodes[0].request_ids) == sorted(names)


@pytest.mark.parametrize(
    ("reason", "error"), [(RejectReason.WRONG_KEYS, NotAccepted), (RejectReason.FORBIDDEN, Denied)]
)
async def test_refused_payment_does_not_affect_merged_payments(
    fake_cluster: FakeCluster, reason: RejectReason, error: type[Exception]
) -> None:
    def refuse_last(node: FakeNode, transactions: list[bytes]) -> Any:
        if [whole_amount(raw) for raw in transactions] == [COUNT]:
            return problem_response(reason, detail="about this payment")
        results = iter(
            settle_all(node, [raw for raw in transactions if whole_amount(raw) != COUNT])
        )
        refused = {"state": "refused", "reason": reason.code}
        return [refused if whole_amount(raw) == COUNT else next(results) for raw in transactions]

    wallet = await fake_cluster.start(*[refuse_last] * 4, timeouts=LONG_TIMEOUTS)
    *others, last = await pay_all(fake_cluster, wallet)
    assert settled_amounts(others) == list(range(1, COUNT))
    assert isinstance(last, error)
    assert "about this payment" in str(last)
    assert [
        amount
        for amount, count in Counter(map(whole_amount, fake_cluster.submitted)).items()
        if count > 1
    ] == [COUNT]


def respond_without_receipts(node: FakeNode, transactions: list[bytes]) -> Any:
    settle_all(node, transactions)
    return reply_received(node, transactions)


def respond_with_swapped_receipts(node: FakeNode, transactions: list[bytes]) -> Any:
    return node._build_msgpack_response(
        transactions[1:] + transactions[:1], settle_all(node, transactions)
    )


def respond_with_too_few_signatures(node: FakeNode, transactions: list[bytes]) -> Any:
    node.ledger.add_block(transactions, RejectReason.INSUFFICIENT_FUNDS, signers=2)
    response = node._build_msgpack_response(transactions, settle_all(node, transactions))
    node.ledger.add_block(transactions)
    return response


@pytest.mark.parametrize(
    "merged",
    [
        refuse_with(RejectReason.OVERLOADED),
        lambda *_: RejectReason.OVERSIZED,
        lambda *_: web.Response(status=413),
        lambda *_: web.Response(body=msgspec.msgpack.encode(((), ()))),
        respond_without_receipts,
        respond_with_swapped_receipts,
        respond_with_too_few_signatures,
    ],
)
async def test_merged_payments_without_proof_are_resent_individually(
    fake_cluster: FakeCluster, merged: NodeBehavior
) -> None:
    wallet = await fake_cluster.start(branch_on_merged(merged), timeouts=LONG_TIMEOUTS)
    assert settled_amounts(await pay_all(fake_cluster, wallet)) == list(range(1, COUNT + 1))
    assert (len(fake_cluster.submitted), len(set(fake_cluster.submitted))) == (
        2 * COUNT - ALONE,
        COUNT,
    )


@pytest.mark.parametrize(
    ("merged", "error"),
    [(refuse_with(RejectReason.OVERLOADED), Denied), (reply_received, OutcomeUnknown)],
)
async def test_possibly_accepted_payment_is_not_reported_refused(
    fake_cluster: FakeCluster, merged: NodeBehavior, error: type[Exception]
) -> None:
    behaviour = branch_on_merged(merged, refuse_with(RejectReason.FORBIDDEN))
    wallet = await fake_cluster.start(behaviour, timeouts=LONG_TIMEOUTS)
    errors = await pay_all(fake_cluster, wallet)
    assert {type(raised) for raised in errors[:ALONE]} == {Denied}
    assert {type(raised) for raised in errors[ALONE:]} == {error}


async def test_merged_payments_fail_over_together(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(never_respond, settle_all)
    assert settled_amounts(await pay_all(fake_cluster, wallet)) == list(range(1, COUNT + 1))
    assert len(set(fake_cluster.submitted)) == COUNT


async def test_unreachable_nodes_raise_unreachable_error(fake_cluster: FakeCluster) -> None:
    wallet = await fake_cluster.start(settle_all)
    await fake_cluster.nodes[0].stop()
    assert {type(error) for error in await pay_all(fake_cluster, wallet)} == {Unreachable}


@pytest.mark.parametrize(
    ("manner", "wait", "state"),
    [(reply_received, "received", Received), (queue_all, "ordered", Interim)],
)
async def test_merged_payments_wait_for_requested_state(
    fake_cluster: FakeCluster, manner: NodeBehavior, wait: str, state: type
) -> None:
    wallet = await fake_cluster.start(manner, timeouts=LONG_TIMEOUTS)
    assert {type(outcome) for outcome in await pay_all(fake_cluster, wallet, wait=wait)} == {state}
    assert len(fake_cluster.nodes[0].request_ids) == ALONE + 1


async def test_merged_requests_respect_size_limit(
    fake_cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merged_requests, "MERGED_TRANSACTIONS_MAX", 4)
    wallet = await fake_cluster.start(settle_all, timeouts=LONG_TIMEOUTS)
    await pay_all(fake_cluster, wallet)
    assert len(fake_cluster.nodes[0].request_ids) == ALONE + 2
    wallet.endpoints.all[0].transactions_max = 2
    await pay_all(fake_cluster, wallet)
    assert len(fake_cluster.nodes[0].request_ids) == 2 * ALONE + 2 + 4


def make_gated_behaviour() -> tuple[NodeBehavior, asyncio.Event, Callable[[], None]]:
    """Return a behaviour that holds its responses, an event that is set when a merged request
    arrives, and a function that releases the responses.
    """
    arrived, released = asyncio.Event(), asyncio.Event()

    async def respond_when_released(node: FakeNode, transactions: list[bytes]) -> Any:
        if len(transactions) > 1:
            arrived.set()
        await released.wait()
        return settle_all(node, transactions)

    return respond_when_released, arrived, released.set


async def test_cancelling_one_payment_does_not_affect_others(fake_cluster: FakeCluster) -> None:
    behaviour, arrived, release = make_gated_behaviour()
    wallet = await fake_cluster.start(behaviour, timeouts=LONG_TIMEOUTS)
    tasks = start_payments(fake_cluster, wallet)
    await asyncio.sleep(0)
    tasks.pop(ALONE).cancel()  # The call that opened the batch, before the batch is sent.
    await arrived.wait()
    tasks.pop(ALONE).cancel()  # A call whose payment is at the node.
    release()
    assert len(settled_amounts(await asyncio.gather(*tasks))) == COUNT - 2
    assert set(range(1, COUNT + 1)) - set(map(whole_amount, fake_cluster.submitted)) == {ALONE + 1}


async def test_payment_with_short_timeout_is_not_merged(fake_cluster: FakeCluster) -> None:
    behaviour, arrived, release = make_gated_behaviour()
    wallet = await fake_cluster.start(behaviour, timeouts=LONG_TIMEOUTS)
    tasks = start_payments(fake_cluster, wallet)
    short_task = asyncio.create_task(wallet.pay(fake_cluster.creditor, "99.00", "USD", timeout_s=5))
    await arrived.wait()
    release()
    await asyncio.gather(*tasks, short_task)
    assert fake_cluster.nodes[0].request_ids.count(short_task.result().request_id) == 1
    assert short_task.result().request_id not in {task.result().request_id for task in tasks}


async def test_closing_wallet_gives_unknown_outcome_for_merged_payments(
    fake_cluster: FakeCluster,
) -> None:
    behaviour, arrived, _ = make_gated_behaviour()
    wallet = await fake_cluster.start(behaviour, timeouts=LONG_TIMEOUTS)
    tasks = start_payments(fake_cluster, wallet)
    await arrived.wait()
    await wallet.close()
    errors = await asyncio.gather(*tasks, return_exceptions=True)
    assert {type(error) for error in errors[ALONE:]} == {OutcomeUnknown}
    assert len({error.reference.id for error in errors[ALONE:]}) == COUNT - ALONE


async def test_batch_item_is_withdrawn_on_queue_timeout() -> None:
    connected = asyncio.Event()

    async def send(batch: batching.Batch[str, str]) -> list[str]:
        await connected.wait()
        items = batch.seal()
        return ["+".join(items)] * len(items)

    batcher = batching.Batcher(send)
    task = asyncio.create_task(batcher.submit("key", "patient", 9, 60))
    with pytest.raises(batching.QueueTimeout):
        await batcher.submit("key", "hasty", 9, 0)
    connected.set()
    assert await task == "patient"


@pytest.mark.parametrize("nodes", ["current", "one lags"])
async def test_merged_id_lookups_find_earlier_payment(
    fake_cluster: FakeCluster, nodes: str
) -> None:
    wallet = await fake_cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    pay = partial(wallet.pay, fake_cluster.creditor, "1.00", "USD")
    await pay(id=f"order-{COUNT - 1}")
    fake_cluster.nodes[0].lags = nodes == "one lags"
    outcomes = await asyncio.gather(*(pay(id=f"order-{number}") for number in range(COUNT)))
    assert [outcome.settled_before for outcome in outcomes] == [False] * (COUNT - 1) + [True]
    assert len(fake_cluster.submitted) == COUNT
    assert fake_cluster.nodes[1].id_lookups == [COUNT - ALONE]
    assert fake_cluster.nodes[1].receipt_requests <= ALONE + 2


@pytest.mark.parametrize("trouble", ["pruned", "down"])
async def test_one_validator_cannot_declare_merged_ids_unused(
    fake_cluster: FakeCluster, trouble: str
) -> None:
    wallet = await fake_cluster.start(*[settle_all] * 4, timeouts=LONG_TIMEOUTS)
    for node in fake_cluster.nodes[1:]:
        if trouble == "pruned":
            node.pruned, node.pruned_at = True, 1
        else:
            await node.stop()
    pay = partial(wallet.pay, fake_cluster.creditor, "1.00", "USD")
    calls = (pay(id=f"order-{number}") for number in range(COUNT))
    assert all(
        isinstance(outcome, Exception)
        for outcome in await asyncio.gather(*calls, return_exceptions=True)
    )
    assert fake_cluster.nodes[0].id_lookups
    assert not fake_cluster.submitted
