"""Starts Python child processes that do not import from the current folder.

`python -m` and `python -c` put the current folder first on the import path. A file there that is
named like a library would then run with the service's keys and tokens.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from multiprocessing import forkserver, parent_process, resource_tracker
from multiprocessing.context import ForkServerContext, SpawnContext, SpawnProcess
from typing import Final

from tallystick.common.errors import OperationalError, require_present

_SAFE_PATH: Final = "PYTHONSAFEPATH"
_GROUP_SIGNALS: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
_environment_lock: Final = threading.Lock()


def tallystick_command(*arguments: str, python: str = sys.executable) -> list[str]:
    """Return the command line that runs `tallystick` with these arguments."""
    return [python, "-P", "-m", "tallystick", *arguments]


def spawn_context() -> SpawnContext:
    """Return a `multiprocessing` context whose processes start as with `python -P`."""
    with _safe_path_environment():
        resource_tracker.ensure_running()  # also a Python child process
    return _SafePathContext()


def fork_server_context(modules: Iterable[str]) -> ForkServerContext:
    """Return a `multiprocessing` context whose processes are forks of one that imported `modules`.

    That server starts as with `python -P`, and ends after this process and the last fork. It blocks
    the signals that a whole process group may get, because it alone sees the forks' exit codes. A
    fork must unblock them.
    """
    context = ForkServerContext()
    context.set_forkserver_preload(list(modules))
    with _safe_path_environment():
        resource_tracker.ensure_running()  # first, because it unblocks signals
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, _GROUP_SIGNALS)
        try:
            forkserver.ensure_running()
        except OSError as error:
            if error.errno is not None:  # only a socket path that is too long has none
                raise
            raise OperationalError(
                f"cannot create a socket in the temporary folder ({error}); set TMPDIR to a "
                "shorter path"
            ) from None
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return context


def succeeds_in_fork(function: Callable[[], object]) -> bool:
    """Return whether `function` returns in a fork of this process, which must have one thread."""
    # Python would discard a Ctrl-C that arrives while it runs its fork handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _GROUP_SIGNALS)
    if (pid := os.fork()) == 0:
        exit_code = 1
        try:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            function()
            exit_code = 0
        finally:
            os._exit(exit_code)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return os.waitpid(pid, 0)[1] == 0


def follow_parent() -> None:
    """Make a `multiprocessing` worker leave signals to its parent, and exit if that is killed."""
    for signum in (signal.SIGINT, signal.SIGHUP):  # a terminal sends them to the process group
        signal.signal(signum, signal.SIG_IGN)
    threading.Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    require_present(parent_process(), "a worker process has no parent").join()
    os._exit(0)


@contextmanager
def _safe_path_environment() -> Iterator[None]:
    """Set the variable that equals `-P`, because `multiprocessing` accepts no interpreter flags."""
    with _environment_lock:
        previous = os.environ.get(_SAFE_PATH)
        os.environ[_SAFE_PATH] = "1"
        try:
            yield
        finally:
            if previous is None:
                del os.environ[_SAFE_PATH]
            else:
                os.environ[_SAFE_PATH] = previous


class _SafePathProcess(SpawnProcess):
    def start(self) -> None:
        with _safe_path_environment():
            super().start()


class _SafePathContext(SpawnContext):
    Process = _SafePathProcess
