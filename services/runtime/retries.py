"""Retries and pauses for a service's loops. Both end when shutdown is requested."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.network_check import WrongNetwork

T = TypeVar("T")


async def retry_until_success(
    attempt: Callable[[], Awaitable[T]],
    on_error: Callable[[str], None],
    delay_s: float,
    stopping: asyncio.Event | None = None,
) -> T | None:
    """Retry an operation until it succeeds, and return its result. Return None if shutdown is
    requested first.

    `stopping` signals shutdown. After an `OperationalError` or `Refused`, call `on_error` with the
    reason and wait `delay_s`. `WrongNetwork` is raised instead, because only the operator can
    resolve it.
    """
    stopping = stopping or asyncio.Event()
    while not stopping.is_set():
        try:
            return await attempt()
        except WrongNetwork:
            raise
        except (OperationalError, Refused) as error:
            on_error(error.detail if isinstance(error, Refused) else str(error))
        await sleep_unless_stopped(delay_s, stopping)
    return None


async def sleep_unless_stopped(seconds: float, stopping: asyncio.Event) -> None:
    """Sleep for `seconds`, or until `stopping` is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await stopping.wait()
