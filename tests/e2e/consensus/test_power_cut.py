"""After a power failure that truncates every node's last write, all nodes recover without
intervention.
"""

import asyncio

from localnet.network import LocalNetwork
from localnet.payers import PaymentClients
from localnet.waiting import wait_until_async
from tests.unit.node.storage.power import append_torn_write


async def test_power_cut_of_all_nodes_loses_no_accepted_payment(
    network: LocalNetwork,
) -> None:
    workload = PaymentClients(network, pause_s=0.02)  # payments are in flight at the cut
    await workload.open()
    stop = asyncio.Event()
    payers = [
        asyncio.create_task(workload.submit_batches_until_stopped(bank, stop))
        for bank in workload.banks
    ]
    await wait_until_async(lambda: len(workload.accepted) >= 200)
    names = list(network.running)
    for name in names:
        network.running[name].process.kill()
    for seed, name in enumerate(names):
        await asyncio.to_thread(network.kill, name)
        append_torn_write(max((network.node_folder(name) / "data" / "ledger").glob("*.log")), seed)
    stop.set()
    await asyncio.gather(*payers)
    await asyncio.to_thread(network.start_all)
    await workload.assert_no_accepted_payment_lost()
