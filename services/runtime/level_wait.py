"""Keeps a service that writes to the ledger idle until the network has the required level."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from tallystick.common.errors import OperationalError
from tallystick.services.runtime.retries import retry_until_success
from tallystick.wallet.core.required_level import REQUIRED_LEVEL, describe_required_upgrade
from tallystick.wallet.errors import WalletError

RETRY_S: Final = 1.0

log = structlog.get_logger("tallystick.service")


class LevelWait:
    """Waits for `REQUIRED_LEVEL`. A level never falls, so one success is enough."""

    def __init__(self, read_level: Callable[[], Awaitable[int]]) -> None:
        self._read_level = read_level
        self.problem: str | None = "the network's protocol level is not known yet"
        """Why the service is not ready, for `/readyz`. None once the level has been reached."""

    async def wait(self, stopping: asyncio.Event | None = None) -> None:
        """Return when the level has been reached, or when `stopping` is set."""
        await retry_until_success(self._check_level, self._report, RETRY_S, stopping)

    async def _check_level(self) -> None:
        try:
            level = await self._read_level()
        except WalletError as error:
            raise OperationalError(f"the network's protocol level is not known: {error}") from None
        if level < REQUIRED_LEVEL:
            raise OperationalError(describe_required_upgrade(level))
        self.problem = None

    def _report(self, problem: str) -> None:
        if problem != self.problem:
            log.warning("waiting for the protocol level", reason=problem)
        self.problem = problem
