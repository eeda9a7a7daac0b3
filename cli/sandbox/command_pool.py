"""Runs `tallystick` commands in a few long-lived processes, which import the package only once."""

import os
import shlex
import signal
from collections.abc import Sequence
from pathlib import Path
from threading import Event
from time import monotonic
from typing import Final

from typer.testing import CliRunner

from tallystick.cli.command_groups import RootGroup, command_group
from tallystick.common.child_processes import spawn_context
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.service_process import end_with_parent
from tallystick.scripts.localnet.ceremony import Commands

COMMAND_TIMEOUT_S: Final = 600


class CommandPool:
    """Create and close the pool on the main thread. Any thread may call `run`."""

    def __init__(self, folder: Path, size: int) -> None:
        self._folder, self._closed = folder, Event()
        context = spawn_context()
        # The workers inherit the mask, so Ctrl-C cannot interrupt their imports.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        self._pool = context.Pool(size, _prepare_worker, (os.getpid(),))
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def run(self, commands: Commands) -> list[str]:
        """Run each party's command in its folder, and return their standard outputs.

        Raises `OperationalError` at the first failure, because the others may wait for that party.
        """
        results = [
            self._pool.apply_async(_run_command, (self._folder / party, arguments))
            for party, arguments in commands.items()
        ]
        deadline_s = monotonic() + COMMAND_TIMEOUT_S
        while not self._closed.wait(0.02) and monotonic() < deadline_s:
            outputs = [result.get() for result in results if result.ready()]
            if len(outputs) == len(results):
                return outputs
        raise OperationalError(f"these set-up commands did not finish: {dict(commands)}")

    def close(self) -> None:
        self._closed.set()
        self._pool.terminate()


def _prepare_worker(parent_pid: int) -> None:
    os.setsid()  # a signal to the process group would end a worker that holds the queue's lock
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))  # a wallet command would survive it
    end_with_parent(parent_pid)
    for name in [name for name in os.environ if name.startswith("TALLYSTICK_")]:
        del os.environ[name]  # it could select the network or the key of a real bank


def _run_command(folder: Path, arguments: Sequence[str]) -> str:
    folder.mkdir(mode=0o700, exist_ok=True)
    os.chdir(folder)
    result = CliRunner().invoke(command_group("", RootGroup), arguments, catch_exceptions=False)
    if result.exit_code:
        command = shlex.join(arguments)
        raise OperationalError(f"`tallystick {command}` failed in {folder}:\n{result.output}")
    return result.stdout
