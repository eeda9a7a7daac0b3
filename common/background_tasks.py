"""Starts long-running asyncio tasks and reports any exception that ends one.

asyncio does not report a task's exception while a reference to the task exists, so a node would
keep running with a component missing. This module passes the exception to the event loop's
exception handler. In a node, the supervisor then stops the process; in a wallet or elsewhere, the
error is logged.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")

FAILED_TASK_KEY: Final = "background_task"
"""The key of the failed task's name in the context passed to the loop's exception handler."""

_DETACHED_TASKS: Final[set[asyncio.Task[Any]]] = set()
"""Keeps detached tasks from being garbage collected while they clean up."""


def start_background_task(
    coroutine: Coroutine[object, object, None], name: str
) -> asyncio.Task[None]:
    """Start a background task whose exceptions are passed to the event loop's exception handler.

    Returning normally or being cancelled is not an error.
    """
    task = asyncio.create_task(coroutine, name=name)
    task.add_done_callback(_report_failure)
    return task


async def cancel_and_wait(task: asyncio.Task[Any] | None) -> None:
    """Cancel a task, if there is one, and wait until it ends. Its exception is not raised."""
    if task is not None:
        task.cancel()
        await asyncio.wait([task])


async def run_detached(
    coroutine: Coroutine[object, object, T], may_cancel: Callable[[], bool] = lambda: True
) -> T:
    """Await a coroutine. If the caller is cancelled, do not wait for its end, and cancel it too if
    `may_cancel()` allows that.
    """
    task = asyncio.create_task(coroutine)
    try:
        return await asyncio.shield(task)
    finally:
        if not task.done():
            if may_cancel():
                task.cancel()
            _DETACHED_TASKS.add(task)
            task.add_done_callback(_forget_task)


def _forget_task(task: asyncio.Task[Any]) -> None:
    _DETACHED_TASKS.discard(task)
    if not task.cancelled():
        task.exception()  # otherwise asyncio logs it


def _report_failure(task: asyncio.Task[None]) -> None:
    if task.cancelled():
        return
    error = task.exception()
    if error is not None:
        name = task.get_name()
        task.get_loop().call_exception_handler(
            {"message": f"background task {name} failed", "exception": error, FAILED_TASK_KEY: name}
        )
