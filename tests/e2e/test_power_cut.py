"""After a power failure that truncates every node's last write, all nodes recover without
intervention.
"""

import asyncio

import pytest

from localnet.network import LocalNetwork
from localnet.payers import Town
from tests.unit.node.storage.power import tear


@pytest.mark.timeout(180)
async def test_a_power_cut_of_all_nodes_at_once_loses_nothing_that_was_accepted(
    network: LocalNetwork,
) -> None:
    town = Town(network)
    await town.open()
    stop = asyncio.Event()
    payers = [asyncio.create_task(town.pay_on(bank, stop)) for bank in town.banks]
    while len(town.accepted) < 200:
        await asyncio.sleep(0.05)
    names = list(network.running)
    for name in names:
        network.running[name].process.kill()
    for seed, name in enumerate(names):
        await asyncio.to_thread(network.kill, name)
        tear(max((network.folder_of(name) / "data" / "ledger").glob("*.log")), seed)
    stop.set()
    await asyncio.gather(*payers)
    await asyncio.to_thread(network.start_all)
    await town.nothing_accepted_was_lost()
