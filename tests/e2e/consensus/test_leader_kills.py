"""Kills leaders in a row under load, and checks that no accepted payment is lost.

Settlement gaps are printed (use `-s`) but only loosely asserted, so that a busy machine does not
fail a safety test.
"""

import asyncio
import itertools
import random
import time
from pathlib import Path

import pytest

from localnet.network import LocalNetwork
from localnet.payers import PaymentClients
from localnet.waiting import TIMEOUT_S, wait_until_async
from tests.e2e.background_payers import kill_under_load
from tests.selection import mark_long_after

DOWN_S = 1.2
"""How long a killed node stays down."""
GAP_MS_MAX = 1_000 * TIMEOUT_S
"""A longer gap means that the network did not recover by itself."""


@pytest.mark.parametrize(
    ("engine", "kills"), mark_long_after([("raft", 4), ("raft", 20), ("pbft", 20)], 1)
)
async def test_repeated_leader_kills_lose_no_accepted_payment(
    engine: str, kills: int, tmp_path: Path
) -> None:
    network = LocalNetwork.init(tmp_path / "network", engine=engine)
    try:
        await asyncio.to_thread(network.start_all)
        workload = PaymentClients(network)
        await workload.open()
        stop = asyncio.Event()
        payers = [
            asyncio.create_task(worker(bank, stop))
            for bank, worker in itertools.product(
                workload.banks,
                (workload.submit_batches_until_stopped, workload.settle_payments_until_stopped),
            )
        ]
        await wait_for_settlement(workload)  # a gap is measured between two settlements
        kill_times = await kill_leaders(workload, kills)
        await wait_for_settlement(workload)
        stop.set()
        await asyncio.gather(*payers)

        gaps = sorted(longest_gap_ms(workload, kill_time) for kill_time in kill_times)
        print(
            f"\n{engine}: {kills} leaders killed, {len(workload.accepted)} payments accepted, "
            f"no block for {gaps[kills // 2]:.0f} ms (median), {gaps[kills * 95 // 100 - 1]:.0f} ms (p95), "
            f"{gaps[-1]:.0f} ms (worst)"
        )
        assert gaps[-1] < GAP_MS_MAX
        assert len(workload.accepted) > 10 * kills
        await workload.assert_no_accepted_payment_lost()
    finally:
        await asyncio.to_thread(network.stop)


async def wait_for_settlement(workload: PaymentClients) -> None:
    count = len(workload.settled_at)
    await wait_until_async(lambda: len(workload.settled_at) > count, "nothing settles")


async def kill_leaders(workload: PaymentClients, kills: int) -> list[float]:
    """Kill the leader repeatedly, restarting each before the next kill, and return the kill
    times.
    """
    network = workload.network
    rng, kill_times = random.Random(20), []
    for _ in range(kills):
        await asyncio.sleep(0.3 + rng.random() / 2)  # crash at a random moment
        leader = await asyncio.to_thread(network.find_leader)
        await kill_under_load(workload, leader)
        kill_times.append(time.monotonic())
        await asyncio.sleep(DOWN_S)  # the length of the outage
        await asyncio.to_thread(network.start, leader)
        await asyncio.to_thread(network.wait_ready, leader)
    return kill_times


def longest_gap_ms(workload: PaymentClients, killed_at: float) -> float:
    """Return the longest pause, in ms, between new blocks seen by clients from the kill until the
    restart.

    The time to the next block would be misleading, because a block in flight may become final just
    after its leader dies.
    """
    times = [settled_time for settled_time, _ in workload.settled_at]
    pauses = [
        later - max(earlier, killed_at)
        for earlier, later in itertools.pairwise(times)
        if later > killed_at and earlier < killed_at + DOWN_S
    ]
    return 1000 * max(pauses, default=float("inf"))
