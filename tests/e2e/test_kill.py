"""Killing any node with SIGKILL at any time loses no accepted payment, and all nodes recover to the
same state.
"""

import asyncio
import random
import time

import pytest

from localnet.bulk_client import NodeClient, settle
from localnet.network import LocalNetwork
from localnet.payers import Town

PAYMENTS = 400
"""The minimum number of accepted payments, sent in batches of ten."""


@pytest.mark.control(
    "GDPR 32(1)(b)", "no accepted payment is lost when nodes are killed under load"
)
@pytest.mark.timeout(240)
async def test_kill_9_of_any_node_under_load_loses_nothing_that_was_accepted(
    network: LocalNetwork,
) -> None:
    town = Town(network)
    await town.open()
    stop = asyncio.Event()
    payers = [asyncio.create_task(town.pay_on(bank, stop)) for bank in town.banks]
    dice = random.Random(5)
    leader = network.leader()
    for victim in [leader, *(name for name in network.members if name != leader)]:
        await asyncio.sleep(0.5 + dice.random())
        await asyncio.to_thread(network.kill, victim)
        await asyncio.sleep(1.5)
        await asyncio.to_thread(network.start, victim)
        await asyncio.to_thread(network.wait_ready, victim)
    await asyncio.sleep(0.5)
    until = time.monotonic() + 60
    while len(town.accepted) < PAYMENTS and time.monotonic() < until:
        await asyncio.sleep(0.1)
    stop.set()
    await asyncio.gather(*payers)

    assert len(town.accepted) >= PAYMENTS, (
        f"only {len(town.accepted)} of {town.submitted} were accepted"
    )
    await town.nothing_accepted_was_lost()


@pytest.mark.timeout(60)
async def test_a_network_without_its_leader_settles_again_under_another_without_help(
    network: LocalNetwork,
) -> None:
    """The network recovers while the killed leader stays down. The benchmark measures the duration
    (`leader_kill_gap_ms`).
    """
    town = Town(network)
    await town.open()
    leader = network.leader()
    view = network.status(leader)["view"]
    bank = next(name for name in network.members if name != leader)
    async with NodeClient.to(network, bank, bank) as client:
        await asyncio.to_thread(network.kill, leader)
        (outcome,) = await settle(client, [town.payment(bank)])
    assert outcome.reason == 0
    assert await asyncio.to_thread(network.leader) != leader
    assert network.status(bank)["view"] > view
    await asyncio.to_thread(network.start, leader)
    await asyncio.to_thread(network.wait_ready, leader)
