"""Runs `tallystick books run` as a separate process alongside a test network's nodes."""

import subprocess
from types import TracebackType
from typing import Self

from localnet.errors import ScriptError
from localnet.network import BOOKS, LocalNetwork, tallystick_command
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.testing import RunningNetwork
from tests.replication import forget_network, track_network, wait_until_replicated


class _BooksReplica(LocalNetwork):
    """Lets writes wait for the books service of a network whose nodes run in this process."""

    def list_replicas(self) -> list[str]:
        return [BOOKS]


class BooksProcess:
    """A books service that runs while its context is open. The API process can be stopped and
    restarted.
    """

    def __init__(self, network: RunningNetwork) -> None:
        self.config = network.folder / "books" / "books.toml"
        self._replica = _BooksReplica(network.folder)
        self._api_process: subprocess.Popen[str] | None = None
        self._follower_process: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Start the API process and wait until it responds."""
        self._api_process = start_process(
            "books", "run", "--config", str(self.config), "--no-follow", "--json"
        )
        if self._follower_process is None:
            self._follower_process = subprocess.Popen(
                tallystick_command("books", "follow", "--config", str(self.config))
            )

    def stop(self) -> None:
        """Stop the API process gracefully."""
        stop_process(self._api_process)

    def __enter__(self) -> Self:
        self.start()
        wait_until(lambda: self._replica.status(BOOKS), ignoring=ScriptError)
        track_network(self._replica)
        wait_until_replicated()
        return self

    def __exit__(
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        forget_network(self._replica)
        self.stop()
        if self._follower_process is not None:
            self._follower_process.kill()
            self._follower_process.wait()


def start_process(*command: str) -> subprocess.Popen[str]:
    """Start a `tallystick` process and wait for its first line of output, which signals that it is
    ready.
    """
    process = subprocess.Popen(
        tallystick_command(*command),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline(), f"{command} has ended"
    return process


def stop_process(process: subprocess.Popen[str] | None) -> None:
    if process is not None and process.poll() is None:
        process.terminate()
        try:
            process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
