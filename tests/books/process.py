"""`tallystick books run` as a process of its own, beside the nodes of a test's network."""

import subprocess
import sys
from types import TracebackType
from typing import Self

from tallystick.testing import RunningNetwork

_FOLLOW = """
import asyncio, sys
from pathlib import Path
from tallystick.services.books.config import load_config
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.books.processes import open_books

config = load_config(path := Path(sys.argv[1]))
asyncio.run(follow(config, open_books(config, path), asyncio.Event()))
"""
"""As `tallystick books follow`, but at usual priority: at its low one it would wait for other tests on this machine."""


class BooksProcess:
    """Runs from `with` on; the answering process may be stopped and started again."""

    def __init__(self, network: RunningNetwork) -> None:
        self.config = network.folder / "books" / "books.toml"
        self._answering: subprocess.Popen[str] | None = None
        self._following: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Return once it answers."""
        self._answering = started(
            "books", "run", "--config", str(self.config), "--no-follow", "--json"
        )
        if self._following is None:
            self._following = subprocess.Popen([sys.executable, "-c", _FOLLOW, str(self.config)])

    def stop(self) -> None:
        """As an operator does."""
        ended(self._answering)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()
        if self._following is not None:
            self._following.kill()
            self._following.wait()


def started(*command: str) -> subprocess.Popen[str]:
    """A `tallystick` process that has said its first line: it is ready then."""
    process = subprocess.Popen(
        [sys.executable, "-m", "tallystick", *command],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline(), f"{command} has ended"
    return process


def ended(process: subprocess.Popen[str] | None) -> None:
    if process is not None and process.poll() is None:
        process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
