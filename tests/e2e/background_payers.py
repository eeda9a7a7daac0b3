"""Keeps payments flowing during a fault, and checks that the network settles them."""

import asyncio
import time
from collections.abc import Sequence

from localnet.network import LocalNetwork
from localnet.payers import PaymentClients

NEW_BLOCKS = 10
"""More blocks than can be in flight when a fault begins."""
STALL_TIMEOUT_S = 45
"""Ends a test whose network has stalled. It is not a bound on recovery."""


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
    deadline_s = time.monotonic() + STALL_TIMEOUT_S
    while not workload.settled_at or workload.settled_at[-1][1] < goal:
        assert time.monotonic() < deadline_s, "the network does not settle"
        await asyncio.sleep(0.05)


def max_height(network: LocalNetwork, names: Sequence[str]) -> int:
    return max(network.status(name)["height"] for name in names)
