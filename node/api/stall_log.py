"""Logs consensus stalls, the validators that the node is waiting for, and recovery."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.background_tasks import in_background
from tallystick.node.api.schemas import WhyStalledResponse

LOOK_S: Final = 5.0
"""Interval between stall checks. Replacing a failed leader takes about a second and is not worth
logging.
"""

log = structlog.get_logger("stalls")


class StallLog:
    """Logs each consensus stall once, and logs again when progress resumes."""

    def __init__(self, explain: Callable[[], WhyStalledResponse]) -> None:
        self._explain = explain
        self._told: tuple[str, tuple[int, ...]] | None = None

    def look(self) -> None:
        """Log a new stall, a change in what the node is waiting for, or the end of a stall."""
        now = self._explain()
        if not now.stalled or now.waited_ms < 1_000 * LOOK_S:
            if self._told is not None:
                self._told = None
                log.warning("goes on", height=now.last_final_height)
            return
        waits = now.phase, tuple(sorted(each.id for each in now.awaited))
        if waits != self._told:
            self._told = waits
            names = [each.name for each in now.awaited]
            log.warning("stalled", why=now.sentence, phase=now.phase, awaited=names)

    async def watch(self) -> None:
        """Check for stalls periodically until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            self.look()


def log_stalls(app: web.Application, explain: Callable[[], WhyStalledResponse]) -> None:
    """Log consensus stalls in the background while `app` is running."""

    async def watching(_: web.Application) -> AsyncIterator[None]:
        task = in_background(StallLog(explain).watch(), "stalls")
        yield
        task.cancel()
        await asyncio.wait([task])

    app.cleanup_ctx.append(watching)
