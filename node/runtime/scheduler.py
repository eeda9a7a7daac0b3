"""Runs the work that clients and peers request, in turns and within fixed shares of the processor.

Each step of a scheduled coroutine, from one suspension to the next, is one turn and is charged its
duration. A long computation therefore only needs `await end_step()` between its parts. Consensus
and payments are not scheduled, so they never queue here. `node/COSTS.md` lists what is.
"""

import asyncio
import time
import types
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final, TypeVar, cast

from tallystick.common.errors import require_present
from tallystick.common.turn_queue import PARTY_BURST_S, Caller, Shares, TurnQueue

T = TypeVar("T")

LOOP_SHARES: Final = Shares(party=0.25, total=0.4)
"""Of the event loop's elapsed time. A share of CPU time would not limit a starved process."""
THREAD_SHARES: Final = Shares(party=0.2, total=0.25)
"""Of one worker thread's elapsed time, during which it competes with the loop for the GIL."""
STALL_S_MAX: Final = LOOP_SHARES.party * PARTY_BURST_S
"""The most that a step is charged beyond its CPU time. A rested party has that much credit."""
THREAD_TURN_S_MAX: Final = 2.0
"""The most that a turn of the thread is charged, since the process may have been suspended."""


async def end_step() -> None:
    """Let other work run. Scheduled work continues in its next turn."""
    await asyncio.sleep(0)


class Scheduler:
    """One node's queues for the event loop and for a worker thread."""

    def __init__(
        self,
        read_cpu_s: Callable[[], float] = time.thread_time,
        read_time_s: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._read_cpu_s = read_cpu_s
        self._read_time_s = read_time_s
        self._loop_turns = TurnQueue(LOOP_SHARES)
        self._thread_turns = TurnQueue(THREAD_SHARES)
        self._caller: Caller | None = None
        """The caller whose step is running."""

    def get_used_seconds(self) -> dict[str, float]:
        return {"loop": self._loop_turns.used_s, "thread": self._thread_turns.used_s}

    def count_waiters(self) -> int:
        return self._loop_turns.waiting_count + self._thread_turns.waiting_count

    async def run(
        self,
        caller: Caller,
        work: Coroutine[Any, Any, T],
        is_abandoned: Callable[[], bool] = lambda: False,
    ) -> T:
        """Await `work`, each step in a turn of `caller`. Nested work keeps its outer caller.

        The user of this method limits how much work is in progress. If `is_abandoned` returns True
        before a step, `work` gets a `ConnectionResetError`.
        """
        if self._caller is not None:
            return await work
        resume: Callable[[], object] = partial(work.send, None)
        is_interrupted = False
        while True:
            try:
                await self._loop_turns.begin_turn(caller)
            except asyncio.CancelledError as error:
                # The work decides what this means. A timeout inside it may be the cause.
                step = partial[object](work.throw, error)
            else:
                if not is_interrupted and is_abandoned():
                    is_interrupted = True  # only once, so that the work can clean up
                    resume = partial(work.throw, ConnectionResetError("the caller has gone"))
                step = partial(self._run_step, caller, resume)
            self._caller = caller
            try:
                awaited = step()
            except StopIteration as end:
                return cast(T, end.value)
            finally:
                self._caller = None
            resume = await _suspend(work, awaited)

    def _run_step(self, caller: Caller, resume: Callable[[], object]) -> object:
        started_s, started_cpu_s = self._read_time_s(), self._read_cpu_s()
        try:
            return resume()
        finally:
            elapsed_s = self._read_time_s() - started_s
            cpu_s = self._read_cpu_s() - started_cpu_s
            self._loop_turns.end_turn(caller, min(elapsed_s, cpu_s + STALL_S_MAX))

    async def run_in_thread(self, function: Callable[[], T]) -> T:
        """Call a function in a turn of the worker thread. Only scheduled work may use this."""
        return await self.prepare_and_run_in_thread(lambda: function)

    async def prepare_and_run_in_thread(self, prepare: Callable[[], Callable[[], T]]) -> T:
        """Like `run_in_thread`, for a function that `prepare` returns on the event loop.

        Both share one turn, so a waiting request holds none of the data that it will load.
        """
        caller = require_present(self._caller, "unscheduled work asked for the worker thread")

        async def take_turn() -> T:
            await self._thread_turns.begin_turn(caller)
            loop = asyncio.get_running_loop()
            started_s = loop.time()
            try:
                return await asyncio.to_thread(prepare())
            finally:
                self._thread_turns.end_turn(caller, min(loop.time() - started_s, THREAD_TURN_S_MAX))

        # In a separate task, it never holds the thread while it waits for a turn of the loop.
        return await asyncio.create_task(take_turn())


@types.coroutine
def _suspend(
    work: Coroutine[Any, Any, Any], awaited: object
) -> Generator[object, None, Callable[[], object]]:
    """Pass what `work` awaits on to the task, and return the function that resumes `work`."""
    try:
        yield awaited
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  # raised in `work`
        return partial(work.throw, error)
    return partial(work.send, None)
