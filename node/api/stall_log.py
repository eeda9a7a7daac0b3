"""Logs consensus stalls, the validators that the node is waiting for, and recovery."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.background_tasks import cancel_and_wait, start_background_task
from tallystick.node.api.schemas import WhyStalledResponse

CHECK_INTERVAL_S: Final = 5.0
"""Interval between stall checks. Replacing a failed leader takes about a second and is not worth
logging.
"""

log = structlog.get_logger("stalls")


class StallLog:
    """Logs each consensus stall once, and logs again when progress resumes."""

    def __init__(self, get_stall_report: Callable[[], WhyStalledResponse]) -> None:
        self._get_stall_report = get_stall_report
        self._logged_stall: tuple[str, tuple[int, ...]] | None = None

    def log_changes(self) -> None:
        """Log a new stall, a change in what the node is waiting for, or the end of a stall."""
        report = self._get_stall_report()
        if not report.stalled or report.waited_ms < 1_000 * CHECK_INTERVAL_S:
            if self._logged_stall is not None:
                self._logged_stall = None
                log.warning("goes on", height=report.last_final_height)
            return
        stall_key = report.phase, tuple(sorted(validator.id for validator in report.awaited))
        if stall_key != self._logged_stall:
            self._logged_stall = stall_key
            names = [validator.name for validator in report.awaited]
            log.warning("stalled", why=report.sentence, phase=report.phase, awaited=names)

    async def watch(self) -> None:
        """Check for stalls periodically until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            self.log_changes()


def install_stall_logger(
    app: web.Application, get_stall_report: Callable[[], WhyStalledResponse]
) -> None:
    """Log consensus stalls in the background while `app` is running."""

    async def run_stall_logger(_: web.Application) -> AsyncIterator[None]:
        task = start_background_task(StallLog(get_stall_report).watch(), "stalls")
        yield
        await cancel_and_wait(task)

    app.cleanup_ctx.append(run_stall_logger)
