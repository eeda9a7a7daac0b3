"""The one way in which tests and scripts wait for a condition, and their one timeout."""

import asyncio
import inspect
import os
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias, TypeVar, overload

from localnet.errors import ScriptError

T = TypeVar("T")
Message: TypeAlias = str | Callable[[], object]
Errors: TypeAlias = type[Exception] | tuple[type[Exception], ...]

DEFAULT_TIMEOUT_S: Final = 120
TIMEOUT_S: Final = float(os.environ.get("TALLYSTICK_TEST_TIMEOUT_S", DEFAULT_TIMEOUT_S))
"""How long one step may take on a busy machine. It expires only if something is broken. A wait for
several steps uses a multiple.
"""
INTERVAL_S_MIN: Final = 0.005
INTERVAL_S_MAX: Final = 0.5
INTERVAL_SHARE: Final = 0.1
"""A pause lasts this share of the wait so far, so short waits are prompt and long ones cheap."""


class WaitTimeout(ScriptError):
    """A condition did not become true in time."""


def wait_until(
    condition: Callable[[], T | None],
    message: Message = "",
    timeout_s: float = TIMEOUT_S,
    *,
    ignoring: Errors = (),
    interval_s: float | None = None,
) -> T:
    """Call `condition` until it returns a true value, and return that value.

    Args:
        condition: The check to repeat.
        message: What is wrong if the wait times out, or a function that finds it out then.
        timeout_s: A multiple of `TIMEOUT_S`.
        ignoring: The errors of `condition` that mean "not yet".
        interval_s: A fixed pause between calls, if they are costly or the wait is measured.

    Raises:
        WaitTimeout: The time is up. Its cause is the last call's ignored error, if any.
    """
    schedule = _Schedule(time.monotonic, message or repr(condition), timeout_s, interval_s)
    while True:
        last_error = None
        try:
            value = condition()
        except ignoring as error:
            value, last_error = None, error
        if inspect.iscoroutine(value):
            value.close()
            raise TypeError("the condition is asynchronous; use wait_until_async")
        if value:
            return value
        time.sleep(schedule.plan_pause_s(last_error))


@overload
async def wait_until_async(
    condition: Callable[[], Awaitable[T | None]],
    message: Message = ...,
    timeout_s: float = ...,
    *,
    ignoring: Errors = ...,
    interval_s: float | None = ...,
) -> T: ...


@overload
async def wait_until_async(
    condition: Callable[[], T | None],
    message: Message = ...,
    timeout_s: float = ...,
    *,
    ignoring: Errors = ...,
    interval_s: float | None = ...,
) -> T: ...


async def wait_until_async(
    condition: Callable[[], object],
    message: Message = "",
    timeout_s: float = TIMEOUT_S,
    *,
    ignoring: Errors = (),
    interval_s: float | None = None,
) -> object:
    """Like `wait_until`, but on the event loop's clock, which may be virtual. If `condition`
    returns an awaitable, its result counts.
    """
    clock = asyncio.get_running_loop().time
    schedule = _Schedule(clock, message or repr(condition), timeout_s, interval_s)
    while True:
        last_error = None
        try:
            value = condition()
            if inspect.isawaitable(value):
                value = await value
        except ignoring as error:
            value, last_error = None, error
        if value:
            return value
        await asyncio.sleep(schedule.plan_pause_s(last_error))


class _Schedule:
    """The pauses and the end of one wait."""

    def __init__(
        self,
        clock: Callable[[], float],
        message: Message,
        timeout_s: float,
        interval_s: float | None,
    ) -> None:
        self._clock = clock
        self._message = message
        self._timeout_s = timeout_s
        self._interval_s = interval_s
        self._started_s = clock()

    def plan_pause_s(self, last_error: Exception | None) -> float:
        """Return the pause before the next check, or raise `WaitTimeout`."""
        elapsed_s = self._clock() - self._started_s
        if elapsed_s >= self._timeout_s:
            problem = self._message() if callable(self._message) else self._message
            cause = "" if last_error is None else f" (last error: {last_error!r})"
            raise WaitTimeout(
                f"timed out after {self._timeout_s:.0f} seconds: {problem}{cause}"
            ) from last_error
        if self._interval_s is not None:
            return self._interval_s
        return min(max(INTERVAL_SHARE * elapsed_s, INTERVAL_S_MIN), INTERVAL_S_MAX)
