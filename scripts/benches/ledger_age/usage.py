"""Runs a `tallystick` command under a memory limit, and measures it with its child processes."""

import os
import signal
import subprocess
from collections.abc import Callable, Container, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from time import sleep
from typing import NamedTuple

from localnet.errors import ScriptError
from localnet.network import COMMAND_TIMEOUT_S, ChildProcess, tail_log, tallystick_command
from localnet.process_usage import list_children, read_memory_mb
from localnet.waiting import wait_until

SAMPLE_INTERVAL_S = 0.05
SAMPLES_PER_SEARCH = 20
"""Searching for child processes costs far more than a sample."""
POLL_INTERVAL_S = 1.0


class Usage(NamedTuple):
    """What a command and its child processes used."""

    memory_mb: int
    """The peak of anonymous memory, which the kernel cannot reclaim."""
    cpu_s: float


def measure_command(
    log: Path,
    memory_mb_max: int,
    *words: object,
    until: Callable[[], bool] | None = None,
    cwd: Path | None = None,
    exit_codes: Container[int] = (0,),
    program: Sequence[str] = (),
) -> Usage:
    """Run `tallystick WORDS…` to its end, or stop a server once `until` returns True.

    `program` replaces `tallystick`.
    Raises `ScriptError` if the command fails, or is killed for exceeding `memory_mb_max`.
    """
    command = [*(program or tallystick_command()), *map(str, words)]
    child = ChildProcess.start(log.stem, command, log, cwd=cwd)
    with ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(_sample_until_exit, child.process, memory_mb_max)
        try:
            if until is not None:
                wait_until(
                    lambda: sampling.done() or until(),
                    lambda: f"{child.name} did not finish its work:\n{tail_log(log)}",
                    COMMAND_TIMEOUT_S,
                    ignoring=OSError,
                    interval_s=POLL_INTERVAL_S,
                )
                if not sampling.done():
                    os.kill(child.pid, signal.SIGTERM)
            usage = sampling.result()
        finally:
            if not sampling.done():
                kill_process_tree(child.pid)
    if usage.memory_mb > memory_mb_max:
        raise ScriptError(f"{child.name} exceeded its memory limit of {memory_mb_max:,} MB")
    if (status := child.process.returncode) not in exit_codes:
        raise ScriptError(f"{child.name} exited with status {status}:\n{tail_log(log)}")
    return usage


def _sample_until_exit(process: subprocess.Popen[bytes], memory_mb_max: int) -> Usage:
    peak_mb = 0
    for sample in count():
        has_exited, status, resources = os.wait4(process.pid, os.WNOHANG)
        if has_exited:
            break
        if sample % SAMPLES_PER_SEARCH == 0:
            pids = list(_iter_process_tree(process.pid))
        peak_mb = max(peak_mb, sum(map(_read_memory_mb_if_running, pids)))
        if peak_mb > memory_mb_max:
            kill_process_tree(process.pid)
        sleep(SAMPLE_INTERVAL_S)
    process.returncode = os.waitstatus_to_exitcode(status)
    return Usage(peak_mb, round(resources.ru_utime + resources.ru_stime, 2))


def read_tree_memory_mb(root_pid: int) -> int:
    """Return the anonymous memory of a process and its descendants."""
    return sum(map(_read_memory_mb_if_running, _iter_process_tree(root_pid)))


def kill_process_tree(root_pid: int) -> None:
    for pid in list(_iter_process_tree(root_pid)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _iter_process_tree(pid: int) -> Iterator[int]:
    yield pid
    for child in list_children(pid):
        yield from _iter_process_tree(child)


def _read_memory_mb_if_running(pid: int) -> int:
    with suppress(OSError, StopIteration):  # a process that has exited reports no memory
        return read_memory_mb(pid)
    return 0
