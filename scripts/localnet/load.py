"""Generates a continuous payment load in a background thread while a test or demo disrupts the
network.

Results are judged only by what the clients saw (`localnet.payers`). Every accepted payment must
settle, and the time between two settled payments is the outage that customers would notice.
"""

import asyncio
import threading
import time
from collections.abc import Coroutine
from concurrent.futures import Future
from itertools import pairwise
from typing import Any, Self, TypeVar

from localnet.network import LocalNetwork
from localnet.payers import PaymentClients

T = TypeVar("T")

PAUSE_S = 0.5
"""The pause between one bank's batches of ten payments. The load is kept light; throughput is
measured by the benchmarks.
"""
PROBE_PAUSE_S = 0.2
"""The pause between the single payments that detect outages. Each gets its own block, so a much
shorter pause keeps two cores busy and starves restarted services while they catch up.
"""


class BackgroundLoad:
    """Context manager that sends payments from every bank until the `with` block exits."""

    def __init__(
        self, network: LocalNetwork, probe_pause_s: float = PROBE_PAUSE_S, pause_s: float = PAUSE_S
    ) -> None:
        self.town = PaymentClients(network, pause_s=pause_s, probe_pause_s=probe_pause_s)
        self.settled = 0
        """The number of accepted payments that were confirmed as settled."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="load")
        self._ending = asyncio.Event()
        self._payer_futures: list[Future[None]] = []

    def __enter__(self) -> Self:
        self._thread.start()
        try:
            self._run_blocking(self.town.open())
        except BaseException:
            self._stop_loop()
            raise
        payers = self.town
        for bank in payers.banks:
            self._payer_futures.append(
                self._schedule(payers.submit_batches_until_stopped(bank, self._ending))
            )
        # at least one of the two always has a running node
        for bank in (payers.banks[0], payers.banks[-1]):
            self._payer_futures.append(
                self._schedule(payers.settle_payments_until_stopped(bank, self._ending))
            )
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._loop.call_soon_threadsafe(self._ending.set)
        try:
            for payer in self._payer_futures:
                payer.result()
            if error is None:
                self.confirm_settled()
        finally:
            self._stop_loop()

    def confirm_settled(self) -> int:
        """Check that every payment accepted since the last call has settled, and return their
        number.

        The load keeps running meanwhile. Raises `ScriptError` if a payment was lost.
        """
        count = self._run_blocking(self.town.confirm_accepted_settled())
        self.settled += count
        return count

    def has_settled_since(self, moment_s: float) -> bool:
        """Return whether a payment has settled since `moment_s` on the monotonic clock."""
        return bool(self.town.settled_at) and self.town.settled_at[-1][0] > moment_s

    def longest_gap_s(self, since_s: float) -> float:
        """Return the longest interval without a settled payment since `since_s` on the monotonic
        clock.
        """
        times = [
            since_s,
            *(time_s for time_s, _ in self.town.settled_at if time_s > since_s),
            time.monotonic(),
        ]
        return max(end_s - start_s for start_s, end_s in pairwise(times))

    def _schedule(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def _run_blocking(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self._schedule(coroutine).result()

    def _stop_loop(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
