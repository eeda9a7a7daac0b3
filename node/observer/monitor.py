"""Reports an observer's lag, and any divergence found while re-executing blocks.

`node.core.observer_replica` does the re-execution. On a divergence, the observer stops following,
keeps its diagnostic bundle, and continues to serve the last ledger state that it agreed with until
an operator stops it. A disk failure exits the process, as it does on a validator.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

import structlog

from tallystick.common.background_tasks import start_background_task

CHECK_INTERVAL_S = 1.0
"""Interval between lag checks. An idle network produces one block per second."""

_log = structlog.get_logger("observer")


class ExecutionStatus(Protocol):
    """The part of an observer's re-execution status that the monitor reads."""

    @property
    def height(self) -> int: ...
    @property
    def block_time_ms(self) -> int: ...
    @property
    def blocks_executed(self) -> int: ...
    @property
    def halted(self) -> str | None:
        """A description of how local execution diverged from the certified blocks, or None."""
        ...


@dataclass(frozen=True, slots=True)
class ObserverStatus:
    """The observer's lag, progress and divergence status. Implements `node.api.ports.AuditView`."""

    lag_ms: int
    blocks_executed: int
    divergence: str | None


class Observer:
    """Monitors an observer node. It reports to the API and the log how far the node lags behind the
    network, and whether re-executing a block gave a different result than the validators'.
    """

    def __init__(
        self, status: Callable[[], ExecutionStatus], clock: Callable[[], int], lag_alarm_ms: int
    ) -> None:
        """Create the monitor with a status source, a clock and the lag threshold for alerts.

        `status` must come directly from the observer's state machine, so that `halted` is set
        only by a divergence.
        """
        self._status = status
        self._clock = clock
        self._lag_alarm_ms = lag_alarm_ms
        self._lagging = False
        self._monitor_task: asyncio.Task[None] | None = None

    def findings(self) -> ObserverStatus:
        """Return the current lag, number of executed blocks and divergence, if any."""
        status = self._status()
        lag_ms = max(0, self._clock() - status.block_time_ms)
        return ObserverStatus(lag_ms, status.blocks_executed, status.halted)

    async def start(self) -> None:
        """Start monitoring the lag."""
        self._monitor_task = start_background_task(self._monitor_lag(), "observer-lag")

    async def stop(self) -> None:
        if self._monitor_task is not None:
            self._monitor_task.cancel()
            await asyncio.gather(self._monitor_task, return_exceptions=True)

    async def _monitor_lag(self) -> None:
        while True:
            self.check_lag()
            await asyncio.sleep(CHECK_INTERVAL_S)

    def check_lag(self) -> None:
        """Check the lag, and log once when it exceeds the threshold and once when it recovers."""
        status = self.findings()
        lagging = status.lag_ms > self._lag_alarm_ms
        if lagging != self._lagging:
            self._lagging = lagging
            log_event = _log.warning if lagging else _log.info
            log_event(
                "lagging" if lagging else "level again",
                lag_ms=status.lag_ms,
                height=self._status().height,
            )

    async def wait_for_fatal_halt(self, wait_halted: Callable[[], Awaitable[str]]) -> str:
        """Wait until the observer halts with an error that must end the process, and return the
        reason.

        If it halts because its execution diverged from the certified blocks, the divergence is
        logged and this call never returns, so the process keeps running.
        """
        reason = await wait_halted()
        divergence = self.findings().divergence
        if divergence is None:
            return reason
        _log.critical("divergence", sentence=divergence)
        await asyncio.Event().wait()  # never set: a diverged observer stays up until stopped
        return reason
