"""Says in the log when nothing becomes final any more, for whom the node waits, and when it goes on."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.background_tasks import in_background
from tallystick.node.api.schemas import WhyStalledResponse

LOOK_S: Final = 5.0
"""Between two looks. A lost leader is replaced within about a second, which is no news."""

log = structlog.get_logger("stalls")


class StallLog:
    """Remembers what was told last."""

    def __init__(self, explain: Callable[[], WhyStalledResponse]) -> None:
        self._explain = explain
        self._told: tuple[str, tuple[int, ...]] | None = None

    def look(self) -> None:
        """Log that the node waits, once for each thing that it waits for, or that it goes on."""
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
        """Look for ever."""
        while True:
            await asyncio.sleep(LOOK_S)
            self.look()


def log_stalls(app: web.Application, explain: Callable[[], WhyStalledResponse]) -> None:
    """Have stalls logged for as long as `app` is served."""

    async def watching(_: web.Application) -> AsyncIterator[None]:
        task = in_background(StallLog(explain).watch(), "stalls")
        yield
        task.cancel()
        await asyncio.wait([task])

    app.cleanup_ctx.append(watching)
