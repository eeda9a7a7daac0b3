"""Whom to ask for the next blocks. One node serves as long as it answers, keeps up and does not lie; then the next one does.

Decided here: how long a node is left alone, and for what. One whose old blocks have gone is passed over until the books have come so far. Not
here: HTTP (`nodes`), and what is a lie (`block_verifier`).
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
"""After a first silence; it doubles with each in a row."""
REST_S_MAX: Final = 30.0
LIAR_REST_S: Final = 600.0
"""Somebody must look at such a node; until then it costs a question in ten minutes."""
BEHIND_S: Final = 30.0
"""For so long a node that lags is asked after those that do not."""
HEDGE_S: Final = 2.0
"""How long to wait for the newest block before a further node is queried in parallel. An idle
network makes one a second, and clients wait only five seconds for the books service to index it."""

log = structlog.get_logger("tallystick.books")


class HistoryGone(OperationalError):
    """No node has the next block with its transactions any more."""


@dataclass(slots=True)
class Candidate:
    """A node, and what is known of it."""

    node: Node
    failures: int = 0
    """In a row."""
    rests_until_s: float = 0.0
    behind_until_s: float = 0.0
    whole_from: int = 1
    """Its first block that has its transactions."""

    @property
    def name(self) -> str:
        return self.node.name


@dataclass(frozen=True, slots=True)
class Given:
    """An answer, and whose it is."""

    by: Candidate
    height: int
    """Of that node's last block, as it says."""
    run: bytes | None
    """An encoded `BlockRun` that nobody has checked; None: there is no such block yet."""


class Source:
    """All nodes that may be asked."""

    def __init__(
        self,
        nodes: Sequence[Node],
        clock_s: Callable[[], float] = time.monotonic,
        hedge_s: float = HEDGE_S,
    ) -> None:
        """`nodes`: the best first."""
        self._all = [Candidate(node) for node in nodes]
        self._clock_s = clock_s
        self._hedge_s = hedge_s
        self._tip: int | None = None
        """The height in the last response; None if the last request failed."""

    async def ask(self, first: int, wait_ms: int) -> Given:
        """The next answer about blocks from `first` on, whoever gives it. `HistoryGone` if nobody can."""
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
    ) -> Given | None:
        """Query `chosen`, and a further node after each `hedge_s` without a response.

        Returns the first response with blocks, else one without blocks, else None.
        """
        running = {asyncio.create_task(self._asked(chosen, first, wait_ms)): chosen}
        unasked = [each for each in self._all if each is not chosen]
        empty: Given | None = None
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
                        self.behind(found.by, f"it stands at block {found.height}")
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

    async def again(self, given: Given, first: int) -> bytes | None:
        """What the same node says about blocks from another height on."""
        found = await self._asked(given.by, first, 0)
        return None if found is None else found.run

    def lied(self, node: Candidate, why: str) -> None:
        """It gave what does not hold."""
        log.error("a node's blocks were refused", node=node.name, why=why)
        self._rest(node, LIAR_REST_S)

    def behind(self, node: Candidate, why: str) -> None:
        """Others may have more."""
        if len(self._all) > 1:
            log.debug("a node lags", node=node.name, why=why)
        node.behind_until_s = self._clock_s() + BEHIND_S

    async def _choose(self, first: int) -> Candidate:
        """Who is asked next, once one may be asked at all."""
        while True:
            whole = [each for each in self._all if each.whole_from <= first]
            if not whole:
                raise HistoryGone(self._gone(first))
            if (best := self._best(whole, first)) is not None:
                return best
            await asyncio.sleep(min(each.rests_until_s for each in whole) - self._clock_s())

    def _best(self, nodes: Sequence[Candidate], first: int) -> Candidate | None:
        """Return the preferred node that has block `first` and is not backing off, or None."""
        now_s = self._clock_s()
        ready = [each for each in nodes if each.whole_from <= first and each.rests_until_s <= now_s]
        return min(ready, key=lambda each: max(0.0, each.behind_until_s - now_s), default=None)

    async def _asked(self, chosen: Candidate, first: int, wait_ms: int) -> Given | None:
        try:
            found: GivenRun = await chosen.node.blocks(first, wait_ms)
        except NoAnswer as silence:
            chosen.failures += 1
            level = log.warning if chosen.failures == 1 else log.debug
            level("a node does not answer", node=chosen.name, why=str(silence))
            self._rest(chosen, min(REST_S_MAX, REST_S * 2 ** min(chosen.failures - 1, 16)))
            return None
        except Refused as refused:
            chosen.whole_from = max(first + 1, int(str(refused.facts.get("whole_from", 0))))
            return None
        chosen.failures = 0
        run = bytes(found.run)
        return Given(chosen, found.height, None if run == b"\xc0" else run)

    def _rest(self, node: Candidate, seconds: float) -> None:
        node.rests_until_s = self._clock_s() + seconds

    def _gone(self, first: int) -> str:
        begins = ", ".join(f"{each.name} from block {each.whole_from}" for each in self._all)
        for each in self._all:
            each.whole_from = 1  # asked anew next time: blocks come back from archives
        return (
            f"no node has block {first} with its transactions any more ({begins}). Stop one and put its archive back (`tallystick ledger"
            f" prune --put-back`), name a node in `follow` that kept everything, or begin with a copy of other books' database"
        )
