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
from types import TracebackType
from typing import Any, Self, TypeVar

from localnet.network import LocalNetwork
from localnet.payers import Town

T = TypeVar("T")

PAUSE_S = 0.2
"""The pause between one bank's batches of ten payments. The load is kept light; throughput is
measured by the benchmarks.
"""


class Load:
    """Context manager that sends payments from every bank until the `with` block exits."""

    def __init__(self, network: LocalNetwork, pause_s: float = PAUSE_S) -> None:
        self.town = Town(network, pause_s=pause_s)
        self.settled = 0
        """The number of accepted payments that were confirmed as settled."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="load")
        self._ending = asyncio.Event()
        self._payers: list[Future[None]] = []

    def __enter__(self) -> Self:
        self._thread.start()
        try:
            self._call(self.town.open())
        except BaseException:
            self._end()
            raise
        town = self.town
        for bank in town.banks:
            self._payers.append(self._begin(town.pay_on(bank, self._ending)))
        # at least one of the two always has a running node
        for bank in (town.banks[0], town.banks[-1]):
            self._payers.append(self._begin(town.settle_on(bank, self._ending)))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._loop.call_soon_threadsafe(self._ending.set)
        try:
            for payer in self._payers:
                payer.result()
            if error is None:
                self.confirm_settled()
        finally:
            self._end()

    def confirm_settled(self) -> int:
        """Check that every payment accepted since the last call has settled, and return their
        number.

        The load keeps running meanwhile. Raises `ScriptError` if a payment was lost.
        """
        found = self._call(self.town.settle_up())
        self.settled += found
        return found

    def settled_since(self, moment_s: float) -> bool:
        """Return whether a payment has settled since `moment_s` on the monotonic clock."""
        return bool(self.town.settled_at) and self.town.settled_at[-1][0] > moment_s

    def longest_gap_s(self, since_s: float) -> float:
        """Return the longest interval without a settled payment since `since_s` on the monotonic
        clock.
        """
        times = [since_s, *(at for at, _ in self.town.settled_at if at > since_s), time.monotonic()]
        return max(late - early for early, late in pairwise(times))

    def _begin(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def _call(self, work: Coroutine[Any, Any, T]) -> T:
        return self._begin(work).result()

    def _end(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
