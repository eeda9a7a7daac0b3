"""Selects the one instance of the fraud service that assesses payments and does background work.

The others are hot standbys. They load the same lists, rules and models, and test their access to
the validators. They keep no payment history.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Final, TypeAlias

from tallystick.services.fraud.stream_scorer import ScoringStream
from tallystick.services.runtime.retries import retry_until_success
from tallystick.services.sql.connections import Database
from tallystick.services.sql.leases import Lease, read_clock_ms

POLL_S: Final = 0.05
RETRY_DELAY_S: Final = 0.5

Job: TypeAlias = Callable[[], Coroutine[object, object, None]]


async def run_when_active(
    lease: Lease, database: Database, stream: ScoringStream, jobs: Sequence[Job]
) -> None:
    """Compete for the lease once `stream` has caught up, and run `jobs` while it is held."""
    status = stream.progress

    async def lead() -> None:
        try:
            term = await retry_until_success(take_over, stream.report_failure, RETRY_DELAY_S)
            await _wait_until(lambda: stream.has_caught_up)
            status.term, status.is_standby, status.is_caught_up = term or 0, False, True
            async with asyncio.TaskGroup() as group:
                for job in jobs:
                    group.create_task(job())
                await asyncio.Event().wait()
        finally:
            status.is_standby, status.is_caught_up, stream.is_recording = True, True, False
            status.screening.errors.clear()

    async def take_over() -> int:
        await stream.take_over(lease.check_held)
        return await database.read(read_clock_ms)

    await _wait_until(lambda: stream.has_caught_up)
    status.is_caught_up = not await lease.try_acquire()  # the holder has further to go
    await lease.run_while_held(lead)


async def _wait_until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
