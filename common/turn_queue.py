"""A queue in which parties take turns, each within a share of the time and all within a larger one.

The cost of a turn is known only afterwards, so a party may go into debt and then waits until it is
repaid. While parties wait, none gets more than a round ahead of the others (fair queueing), so long
turns gain nothing over short ones. Its user decides what counts as a turn.
"""

import asyncio
from collections import deque
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from tallystick.common.bounded_cache import BoundedCache

T = TypeVar("T")

PARTY_BURST_S: Final = 0.4
"""A party may use its share of this period in advance, so that light use never waits."""
TOTAL_BURST_S: Final = 1.0
"""The same for all parties together. It is longer, so that one party cannot exhaust it."""
ROUND_S: Final = 0.005
"""The work after which further turns wait for the next iteration of the event loop."""
WAKEUPS_MIN: Final = 4
"""The waiters woken for a round, in addition to twice the turns that fitted in the last one."""
TIMER_S_MIN: Final = 0.001
"""The resolution of the event loop's timers. A shorter pause would be a busy wait."""
PARTIES_MAX: Final = 16_384
"""The parties whose debts are remembered: two for each of 4,096 banks, and as many others."""


class Caller(NamedTuple):
    """On whose behalf work is done."""

    party: Hashable
    """The holder of a share, such as a bank or a peer."""
    flow: Hashable
    """One of the party's activities. They alternate, however many requests each has."""


class Shares(NamedTuple):
    """The fractions of time that one party, and all together, may use."""

    party: float
    total: float


@dataclass(slots=True, eq=False)
class _Waiter:
    wakeup: asyncio.Future[None]


class TurnQueue:
    """Grants one turn at a time. Use it on the event loop thread."""

    def __init__(self, shares: Shares) -> None:
        self._shares = shares
        self.used_s = 0.0
        """The cost of all turns so far."""
        self.waiting_count = 0
        self._waiters: dict[Hashable, dict[Hashable, deque[_Waiter]]] = {}
        """By party and flow. The flow that was served last comes last."""
        self._repaid_at_s = BoundedCache[Hashable, float](limit=PARTIES_MAX)
        self._all_repaid_at_s = 0.0
        self._service_s = BoundedCache[Hashable, float](limit=PARTIES_MAX)
        """Each party's cumulative cost, as far as it counts towards the order."""
        self._least_service_s = 0.0
        """That of the party that is furthest behind. Idle parties rejoin here."""
        self._is_taken = False
        self._round_cost_s = 0.0
        self._round_turns = 0
        self._is_round_scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    async def begin_turn(self, caller: Caller) -> None:
        """Take a turn, without suspending if one is free. The caller must then call `end_turn`."""
        if not self.try_begin_turn(caller):
            await self._wait_in_line(caller)
            self._is_taken = True

    def try_begin_turn(self, caller: Caller) -> bool:
        """Like `begin_turn`, but return False instead of waiting."""
        if caller.party in self._waiters or not self._may_begin(caller.party):
            return False
        self._is_taken = True
        return True

    def count_waiters(self, caller: Caller) -> int:
        return len(self._waiters.get(caller.party, {}).get(caller.flow, ()))

    def end_turn(self, caller: Caller, cost_s: float) -> None:
        """Charge the caller's party for the turn, and let the next one begin."""
        began_s = asyncio.get_running_loop().time() - cost_s
        party_s = max(began_s, self._get_repayment_time(caller.party))
        self._repaid_at_s.put(caller.party, party_s + cost_s / self._shares.party)
        self._all_repaid_at_s = max(began_s, self._all_repaid_at_s) + cost_s / self._shares.total
        # Time that no other party was waiting for counts as one round at most.
        service_s = min(self._get_service(caller.party), self._least_service_s + ROUND_S)
        self._service_s.put(caller.party, service_s + cost_s)
        self.used_s += cost_s
        self._round_cost_s += cost_s
        self._round_turns += 1
        self._is_taken = False
        self._schedule_round()

    def _get_repayment_time(self, party: Hashable) -> float:
        return self._repaid_at_s.get(party) or 0.0

    def _get_service(self, party: Hashable) -> float:
        return max(self._service_s.get(party) or 0.0, self._least_service_s)

    def _compute_pause_s(self, party: Hashable) -> float:
        """Return how long debts keep a party waiting. The result is negative if it has credit."""
        party_s = self._get_repayment_time(party) - PARTY_BURST_S
        total_s = self._all_repaid_at_s - TOTAL_BURST_S
        return max(party_s, total_s) - asyncio.get_running_loop().time()

    def _may_begin(self, party: Hashable) -> bool:
        if self._waiters and self._get_service(party) > self._least_service_s + ROUND_S:
            return False
        has_room = not self._is_taken and self._round_cost_s < ROUND_S
        return has_room and self._compute_pause_s(party) <= 0

    async def _wait_in_line(self, caller: Caller) -> None:
        loop = asyncio.get_running_loop()
        waiter = _Waiter(loop.create_future())
        flows = self._waiters.setdefault(caller.party, {})
        flows.setdefault(caller.flow, deque()).append(waiter)
        self.waiting_count += 1
        self._schedule_round()
        try:
            await waiter.wakeup
            while not self._may_begin(caller.party):  # the turns before it used up the round
                waiter.wakeup = loop.create_future()
                await waiter.wakeup
        finally:
            self.waiting_count -= 1
            line = flows.pop(caller.flow)
            line.remove(waiter)
            if line:
                flows[caller.flow] = line
            elif not flows:
                del self._waiters[caller.party]

    def _schedule_round(self) -> None:
        if not self._is_round_scheduled:
            self._is_round_scheduled = True
            asyncio.get_running_loop().call_soon(self._start_round)

    def _start_round(self) -> None:
        """Wake the next waiters, beginning with the party that has used the least.

        Several are woken together. One turn per iteration would starve them on a busy node.
        """
        wakeup_count = WAKEUPS_MIN + 2 * self._round_turns
        self._is_round_scheduled = False
        self._round_cost_s, self._round_turns = 0.0, 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._is_taken or not self._waiters:
            return
        pauses_s = {party: self._compute_pause_s(party) for party in self._waiters}
        if (pause_s := min(pauses_s.values())) > 0:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(max(pause_s, TIMER_S_MIN), self._schedule_round)
            return
        parties = [party for party in self._waiters if pauses_s[party] <= 0]
        parties.sort(key=lambda party: (self._get_service(party), self._get_repayment_time(party)))
        self._least_service_s = self._get_service(parties[0])
        ready_parties = filter(self._may_begin, parties[:wakeup_count])
        lines = [_interleave(self._waiters[party].values()) for party in ready_parties]
        for waiter in islice(_interleave(lines), wakeup_count):
            if not waiter.wakeup.done():
                waiter.wakeup.set_result(None)
        self._schedule_round()


def _interleave(lines: Iterable[Iterable[T]]) -> Iterator[T]:
    """Yield the first item of every line, then the second, and so on."""
    iterators = deque(map(iter, lines))
    while iterators:
        iterator = iterators.popleft()
        for item in islice(iterator, 1):
            yield item
            iterators.append(iterator)
