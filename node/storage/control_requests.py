"""Passes a command's request, such as "reload", to the node that is running on a data folder.

A request is an empty file in that folder. The node writes its response into the file as one line of
JSON, and the command deletes it. Unlike a signal, this needs no process id, so it works from any
container that mounts the folder. A request carries no data: the node reads its own configuration.
"""

import asyncio
import contextlib
import json
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from secrets import token_hex
from typing import Any, Final, Literal

from tallystick.common.background_tasks import cancel_and_wait, start_background_task
from tallystick.common.errors import OperationalError
from tallystick.node.storage.folder_lock import FolderNotWritable, is_folder_locked

Action = Literal["reload", "rekey"]

POLL_INTERVAL_S: Final = 0.5
RESPONSE_TIMEOUT_S: Final = 60.0
"""Enough for a node that is still starting, or for a slow HSM."""


def send_control_request(
    folder: Path, action: Action, timeout_s: float = RESPONSE_TIMEOUT_S
) -> dict[str, Any] | None:
    """Return the running node's result of `action`, or None if no process is using `folder`.

    Raises:
        OperationalError: The node reports a failure, or does not respond in time.
    """
    if not is_folder_locked(folder):
        return None
    path = folder / f"request-{action}-{token_hex(8)}"
    deadline = time.monotonic() + timeout_s
    try:
        file = path.open("x+b", buffering=0)
    except OSError as error:
        raise FolderNotWritable(folder, error) from None
    try:
        # Root may be the caller, and the node's user could replace the path with a link.
        os.fchmod(file.fileno(), 0o666)  # the folder's mode restricts access
        line = b""
        while not (line := line + file.readall()).endswith(b"\n"):
            if time.monotonic() > deadline:
                raise OperationalError(
                    f"the process that is using {folder} did not respond to the {action} request "
                    f"within {timeout_s:g} s; check its log"
                )
            time.sleep(POLL_INTERVAL_S / 5)
    finally:
        file.close()
        path.unlink(missing_ok=True)
    response: dict[str, Any] = json.loads(line)
    if "error" in response:
        raise OperationalError(f"the running node could not {action}: {response['error']}")
    return response


class ControlListener:
    """Background service that serves the requests for one action. `handle` returns the result,
    which has the key "error" if the action failed.
    """

    def __init__(
        self, folder: Path, action: Action, handle: Callable[[], Awaitable[dict[str, object]]]
    ) -> None:
        self._folder, self._prefix, self._handle = folder, f"request-{action}-", handle
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._task = start_background_task(self._serve(), "control requests")

    async def stop(self) -> None:
        await cancel_and_wait(self._task)

    async def _serve(self) -> None:
        served: set[Path] = set()  # an action is not repeated if its response cannot be written
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            pending = await asyncio.to_thread(self._list_pending)
            if pending - served:
                line = json.dumps(await self._handle(), default=str).encode() + b"\n"
                for path in pending - served:
                    await asyncio.to_thread(_write_response, path, line)
            served = pending

    def _list_pending(self) -> set[Path]:
        pending = set()
        with contextlib.suppress(OSError):  # disk errors are reported by the health check
            for path in self._folder.iterdir():
                if path.name.startswith(self._prefix) and path.lstat().st_size == 0:
                    pending.add(path)
        return {path for path in pending if os.access(path, os.W_OK)}


def _write_response(path: Path, line: bytes) -> None:
    flags = os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with contextlib.suppress(OSError), os.fdopen(os.open(path, flags), "wb") as file:
        file.write(line)
