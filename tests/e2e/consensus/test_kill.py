"""Killing any node with SIGKILL at any time loses no accepted payment, and all nodes recover to the
same state.
"""

import asyncio
import random

import pytest

from localnet.bulk_client import NodeClient, submit_until_final
from localnet.network import LocalNetwork
from localnet.payers import PaymentClients
from localnet.waiting import wait_until_async
from tests.e2e.background_payers import kill_under_load

PAYMENTS = 400
"""The minimum number of accepted payments, sent in batches of ten."""


@pytest.mark.control(
    "GDPR 32(1)(b)", "no accepted payment is lost when nodes are killed under load"
)
async def test_sigkill_under_load_loses_no_accepted_payment(
    network: LocalNetwork,
) -> None:
    workload = PaymentClients(network)
    await workload.open()
    stop = asyncio.Event()
    payers = [
        asyncio.create_task(workload.submit_batches_until_stopped(bank, stop))
        for bank in workload.banks
    ]
    rng = random.Random(5)
    leader = network.find_leader()
    for victim in [leader, *(name for name in network.members if name != leader)]:
        await asyncio.sleep(rng.random())  # crash at a random moment
        await kill_under_load(workload, victim)
        await asyncio.sleep(1.5)  # the length of the outage
        await asyncio.to_thread(network.start, victim)
        await asyncio.to_thread(network.wait_ready, victim)
    await asyncio.sleep(0.5)
    await wait_until_async(lambda: len(workload.accepted) >= PAYMENTS)
    stop.set()
    await asyncio.gather(*payers)

    await workload.assert_settled_without_resubmission()
    await workload.assert_no_accepted_payment_lost()


async def test_network_settles_under_new_leader_after_kill(
    network: LocalNetwork,
) -> None:
    """The network recovers while the killed leader stays down. The benchmark measures the duration
    (`leader_kill_gap_ms`).
    """
    workload = PaymentClients(network)
    await workload.open()
    leader = network.find_leader()
    view = network.status(leader)["view"]
    bank = next(name for name in network.members if name != leader)
    async with NodeClient.for_node(network, bank, bank) as client:
        await asyncio.to_thread(network.kill, leader)
        (outcome,) = await submit_until_final(client, [workload.payment(bank)])
    assert outcome.reason == 0
    assert await asyncio.to_thread(network.find_leader) != leader
    assert network.status(bank)["view"] > view
    await asyncio.to_thread(network.start, leader)
    await asyncio.to_thread(network.wait_ready, leader)
