"""Keeps payments flowing during a fault, and checks that the network settles them."""

import asyncio
from collections.abc import Sequence

from localnet.network import LocalNetwork
from localnet.payers import PaymentClients
from localnet.waiting import wait_until_async

NEW_BLOCKS = 10
"""More blocks than can be in flight when a fault begins."""
BURST_PAYMENTS, BURST_PAUSE_S = 120, 0.02


class BackgroundPayers:
    """Context manager that keeps the banks paying in the background."""

    def __init__(self, workload: PaymentClients, banks: list[str] | None = None) -> None:
        self._workload, self._banks = workload, banks or workload.banks

    async def __aenter__(self) -> None:
        self._stop = asyncio.Event()
        jobs = [
            self._workload.submit_batches_until_stopped(bank, self._stop) for bank in self._banks
        ]
        jobs += [
            self._workload.settle_payments_until_stopped(bank, self._stop) for bank in self._banks
        ]
        self._tasks = [asyncio.create_task(job) for job in jobs]

    async def __aexit__(self, *_: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)


async def assert_settles(workload: PaymentClients, reachable: Sequence[str]) -> None:
    """Wait until a payment is final in a block that cannot have been proposed before this call."""
    goal = await asyncio.to_thread(max_height, workload.network, reachable) + NEW_BLOCKS
    await wait_until_async(
        lambda: workload.settled_at and workload.settled_at[-1][1] >= goal,
        "the network does not settle",
    )


async def kill_under_load(workload: PaymentClients, name: str) -> None:
    """Kill a node during a burst of payments, so that some are accepted but not yet final."""
    goal = len(workload.accepted) + BURST_PAYMENTS
    usual_pause_s, workload.pause_s = workload.pause_s, BURST_PAUSE_S
    await wait_until_async(lambda: len(workload.accepted) >= goal, "no payment is accepted")
    await asyncio.to_thread(workload.network.kill, name)
    workload.pause_s = usual_pause_s


def max_height(network: LocalNetwork, names: Sequence[str]) -> int:
    return max(network.status(name)["height"] for name in names)
