"""Selects the node from which to fetch the next blocks.

One node is used for as long as it responds, keeps up and returns valid blocks. This module decides
how long a node is skipped after each kind of failure. A node that has pruned old blocks is skipped
until indexing reaches the blocks that it still has. HTTP and verification are in other modules.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from operator import is_not
from typing import Final

import structlog

from tallystick.network.proofs.block_range import GivenRun
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.sync.node_client import NoAnswer, Node

REST_S: Final = 0.5
"""Backoff after a node's first failure. It doubles with each consecutive failure."""
REST_S_MAX: Final = 30.0
INVALID_BLOCKS_BACKOFF_S: Final = 600.0
"""Backoff after a node returns invalid blocks. Such a node needs an operator's attention."""
BEHIND_S: Final = 30.0
"""How long a lagging node is ranked below the other nodes."""
HEDGE_S: Final = 2.0
"""How long to wait for the newest block before a further node is queried in parallel. An idle
network makes one a second, and clients wait only five seconds for the books service to index it."""

log = structlog.get_logger("tallystick.books")


class HistoryUnavailable(OperationalError):
    """No node still has the next block with its transactions."""


@dataclass(slots=True)
class Candidate:
    """A node from which blocks can be fetched, with its failure and backoff state."""

    node: Node
    failures: int = 0
    """Number of consecutive failures."""
    rests_until_s: float = 0.0
    behind_until_s: float = 0.0
    whole_from: int = 1
    """The first block for which the node still has the transactions."""

    @property
    def name(self) -> str:
        return self.node.name


@dataclass(frozen=True, slots=True)
class BlockResponse:
    """A node's response to a request for blocks."""

    by: Candidate
    height: int
    """The latest height that the node reported."""
    run: bytes | None
    """An encoded, unverified `BlockRun`, or None if the requested block does not exist yet."""


class NodeSelector:
    """Fetches blocks from the best available node, with backoff and hedged requests."""

    def __init__(
        self,
        nodes: Sequence[Node],
        clock_s: Callable[[], float] = time.monotonic,
        hedge_s: float = HEDGE_S,
    ) -> None:
        """Create a selector for these nodes, which must be listed in order of preference."""
        self._all = [Candidate(node) for node in nodes]
        self._clock_s = clock_s
        self._hedge_s = hedge_s
        self._tip: int | None = None
        """The height in the last response; None if the last request failed."""

    async def ask(self, first: int, wait_ms: int) -> BlockResponse:
        """Request blocks from height `first` until a node responds. Raises `HistoryUnavailable` if
        no node has them.
        """
        while True:
            chosen = await self._choose(first)
            # Hedge only at the tip: two large responses could both time out on a slow link.
            is_at_tip = self._tip is not None and self._tip <= first
            found = await self._hedged(chosen, first, wait_ms, self._hedge_s if is_at_tip else None)
            self._tip = None if found is None else found.height
            if found is not None:
                return found

    async def _hedged(
        self, chosen: Candidate, first: int, wait_ms: int, hedge_s: float | None
    ) -> BlockResponse | None:
        """Send a hedged request for blocks: query the chosen node, and add another node each time
        the hedge delay passes without a response.

        Returns the first response with blocks, else one without blocks, else None.
        """
        running = {asyncio.create_task(self._asked(chosen, first, wait_ms)): chosen}
        unasked = [each for each in self._all if each is not chosen]
        empty: BlockResponse | None = None
        try:
            while running:
                done, _ = await asyncio.wait(
                    running, timeout=hedge_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    found = task.result()
                    if found is not None and found.run is not None:
                        for overtaken in takewhile(partial(is_not, found.by), running.values()):
                            self.behind(overtaken, f"{found.by.name} responded sooner")
                        return found
                    del running[task]
                    if found is not None:
                        # An idle network makes a block a second, so the others may have moved on.
                        self.behind(found.by, f"it is still at block {found.height}")
                        self._rest(found.by, REST_S)
                        empty = found
                if not done and (spare := self._best(unasked, first)) is not None:
                    unasked = [each for each in unasked if each is not spare]
                    running[asyncio.create_task(self._asked(spare, first, wait_ms))] = spare
            return empty
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)

    async def again(self, given: BlockResponse, first: int) -> bytes | None:
        """Request more blocks from the node that sent an earlier response.

        `given` is that response, and `first` is the height of the first block to request.
        """
        found = await self._asked(given.by, first, 0)
        return None if found is None else found.run

    def report_invalid(self, node: Candidate, why: str) -> None:
        """Log that a node returned invalid blocks, and skip it for `INVALID_BLOCKS_BACKOFF_S`."""
        log.error("a node returned invalid blocks", node=node.name, why=why)
        self._rest(node, INVALID_BLOCKS_BACKOFF_S)

    def behind(self, node: Candidate, why: str) -> None:
        """Mark a node as lagging, so that other nodes are preferred for a while."""
        if len(self._all) > 1:
            log.debug("a node is lagging", node=node.name, why=why)
        node.behind_until_s = self._clock_s() + BEHIND_S

    async def _choose(self, first: int) -> Candidate:
        """Return the best node that has block `first`, waiting if all such nodes are backing
        off.
        """
        while True:
            whole = [each for each in self._all if each.whole_from <= first]
            if not whole:
                raise HistoryUnavailable(self._gone(first))
            if (best := self._best(whole, first)) is not None:
                return best
            await asyncio.sleep(min(each.rests_until_s for each in whole) - self._clock_s())

    def _best(self, nodes: Sequence[Candidate], first: int) -> Candidate | None:
        """Return the preferred node that has block `first` and is not backing off, or None."""
        now_s = self._clock_s()
        ready = [each for each in nodes if each.whole_from <= first and each.rests_until_s <= now_s]
        return min(ready, key=lambda each: max(0.0, each.behind_until_s - now_s), default=None)

    async def _asked(self, chosen: Candidate, first: int, wait_ms: int) -> BlockResponse | None:
        try:
            found: GivenRun = await chosen.node.blocks(first, wait_ms)
        except NoAnswer as silence:
            chosen.failures += 1
            level = log.warning if chosen.failures == 1 else log.debug
            level("a node is not responding", node=chosen.name, why=str(silence))
            self._rest(chosen, min(REST_S_MAX, REST_S * 2 ** min(chosen.failures - 1, 16)))
            return None
        except Refused as refused:
            chosen.whole_from = max(first + 1, int(str(refused.facts.get("whole_from", 0))))
            return None
        chosen.failures = 0
        run = bytes(found.run)
        return BlockResponse(chosen, found.height, None if run == b"\xc0" else run)

    def _rest(self, node: Candidate, seconds: float) -> None:
        node.rests_until_s = self._clock_s() + seconds

    def _gone(self, first: int) -> str:
        begins = ", ".join(f"{each.name} from block {each.whole_from}" for each in self._all)
        for each in self._all:
            # check again next time, since blocks can be restored from an archive
            each.whole_from = 1
        return (
            f"no node still has block {first} with its transactions ({begins}). Stop a node "
            "and restore its archive (`tallystick ledger prune --put-back`), add a node with "
            "full history to `follow`, or start from a copy of another books database"
        )
