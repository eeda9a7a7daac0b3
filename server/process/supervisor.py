"""Lifecycle of a server process: starts its components in order, stops them in reverse order and
returns the exit code.

SIGTERM or SIGINT triggers a graceful shutdown, and a second signal kills the process. SIGHUP
reloads the configuration, or shuts down gracefully if the controlling terminal has closed.

A halt also stops the components, to keep durable state intact, and exits with `EXIT_HALTED` so that
the node is not restarted automatically. A failed background task causes the same shutdown with an
exit code that allows an immediate restart.

Services that are built around one main task use `Supervisor.run_task` and `run_service`.
"""

import asyncio
import contextlib
import gc
import os
import resource
import signal
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any, Final, Protocol

import structlog
import uvloop

from tallystick.common.background_tasks import (
    FAILED_TASK_KEY,
    cancel_and_wait,
    start_background_task,
)
from tallystick.common.errors import OperationalError
from tallystick.server.process.heap import trim_heap_periodically
from tallystick.server.process.huge_pages import request_huge_pages
from tallystick.server.process.log_setup import LOG, configure_logging
from tallystick.server.process.sd_notify import notify_service_manager
from tallystick.server.process.trace_export import export_traces
from tallystick.server.process.watchdog import notify_ready

EXIT_OK: Final = 0
EXIT_DIED: Final = 1
"""Exit code for a failed background task. Safety is unaffected, so the node can be restarted."""
EXIT_HALTED: Final = 70
"""Exit code after a halt (EX_SOFTWARE). Read the diagnostic bundle before restarting the node."""

STOP_SECONDS_MAX: Final = 10.0
"""Timeout for stopping one component. A disk that takes longer is assumed to have failed."""

GC_THRESHOLDS: Final = (50_000, 20, 100)
"""Garbage collector thresholds, tuned for a node that allocates millions of objects but creates
almost no cycles. The measured effect on the benchmark's CPU ratio is 0.13.
"""

END_SECONDS_MAX: Final = 60.0
"""Time from the start of shutdown until the process is killed. It is enough for all components and
30 seconds less than service managers allow. This limit is needed because a hung disk can block the
event loop and all its timeouts.
"""

OPEN_FILES_TARGET: Final = 16_384
"""Target limit on open files, enough for 1,024 clients, several times as many unauthenticated
handshakes in five seconds, and 1,000 LevelDB tables. At the usual limit of 1,024, idle connections
could use up the descriptors that the database needs for its next log, and the node would halt.
"""


class _Process:
    """State shared by `Supervisor` and `run_process` in a process that runs a single node."""

    exit_codes: SimpleQueue[int | None] | None = None
    """Receives the exit code when shutdown starts, which starts the watchdog thread's countdown."""


_log = structlog.get_logger("supervisor")


@dataclass(frozen=True, slots=True)
class Component:
    """A part of a server process, with its start and stop functions."""

    name: str
    start: Callable[[], Awaitable[None]]
    stop: Callable[[], Awaitable[None]]


async def no_op() -> None:
    """Do nothing. Used as the start function of a component that opens on first use."""


async def _wait_forever_for_halt() -> str:
    """Wait forever. Only a node halts itself, because only it has votes and a ledger to protect."""
    await asyncio.Event().wait()
    return ""


class Supervisor:
    """Runs a process's components until a signal arrives or the node halts."""

    def __init__(
        self,
        components: Sequence[Component] = (),
        wait_halted: Callable[[], Awaitable[str]] = _wait_forever_for_halt,
        reload: Callable[[], None] = lambda: None,
    ) -> None:
        """Create a supervisor for the given components of a server process.

        `wait_halted` returns the reason once the node has halted (`Driver.wait_halted`), and
        `reload` is called on SIGHUP.
        """
        self._components = tuple(components)
        self._wait_halted = wait_halted
        self._reload = reload
        self._has_died = False
        self._stop_requested = asyncio.Event()

    def request_stop(self) -> None:
        """Request a graceful shutdown. Called on SIGTERM."""
        self._stop_requested.set()

    async def run(self, ready: Callable[[], None] = lambda: None) -> int:
        """Start the components, call `ready`, wait for shutdown and return the exit code. If a
        component fails to start, stop the earlier ones and re-raise its error.
        """
        asyncio.get_running_loop().set_exception_handler(self._on_error)
        async with self._run_components():
            with self._handle_signals():  # immediately, because the API is already serving
                tune_garbage_collector()
                page_count = await asyncio.to_thread(request_huge_pages)
                _log.info("large pages", got=page_count)
                ready()
                notify_ready()
                exit_code = await self._wait_for_exit_code()
                notify_service_manager("STOPPING=1")
                if _Process.exit_codes is not None:
                    _Process.exit_codes.put(exit_code)
                return exit_code

    async def run_task(
        self,
        work: Callable[[asyncio.Event], Coroutine[object, object, object]],
        grace_s: float = 0.0,
    ) -> None:
        """Start the components and run `work` until it ends or a shutdown is requested.

        `work` receives an event that is set on shutdown, and is cancelled `grace_s` seconds later.
        Its exceptions are re-raised after the components have stopped.

        Unlike `run`, this does not notify systemd, and repeated signals do not kill the process.
        The block follower is a child process: it inherits its parent's notification socket, and
        may get a signal from both its parent and the terminal.
        """
        with self._handle_signals(second_signal_kills=False):
            async with self._run_components():
                task = asyncio.create_task(work(self._stop_requested))
                stop_waiter = asyncio.create_task(self._stop_requested.wait())
                try:
                    await asyncio.wait((task, stop_waiter), return_when=asyncio.FIRST_COMPLETED)
                    await asyncio.wait([task], timeout=grace_s)
                finally:
                    stop_waiter.cancel()
                    await cancel_and_wait(task)
                if not task.cancelled():
                    task.result()

    @contextlib.asynccontextmanager
    async def _run_components(self) -> AsyncIterator[None]:
        started: list[Component] = []
        try:
            for component in self._components:
                await component.start()
                started.append(component)
                _log.info("started", part=component.name)
            yield
        finally:
            for component in reversed(started):
                await _stop_component(component)

    async def _wait_for_exit_code(self) -> int:
        halt_waiter = asyncio.ensure_future(self._wait_halted())
        stop_waiter = asyncio.ensure_future(self._stop_requested.wait())
        try:
            await asyncio.wait((halt_waiter, stop_waiter), return_when=asyncio.FIRST_COMPLETED)
            if halt_waiter.done():
                return EXIT_HALTED
            return EXIT_DIED if self._has_died else EXIT_OK
        finally:
            halt_waiter.cancel()
            stop_waiter.cancel()

    def _on_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an uncaught event loop error. A failed background task shuts the node down."""
        if FAILED_TASK_KEY not in context:
            loop.default_exception_handler(context)
            return
        error = context["exception"]
        if isinstance(error, OperationalError):
            _log.critical("the node cannot go on", why=str(error))
        else:
            _log.critical("a part has died", task=context[FAILED_TASK_KEY], exc_info=error)
        self._has_died = True
        self.request_stop()

    @contextlib.contextmanager
    def _handle_signals(self, second_signal_kills: bool = True) -> Iterator[None]:
        """Stop on SIGTERM or SIGINT. On SIGHUP, reload, or stop if the terminal has closed."""
        loop = asyncio.get_running_loop()
        stop_signals = (signal.SIGTERM, signal.SIGINT)
        terminal_fds = [fd for fd in (0, 1, 2) if os.isatty(fd)]

        def on_hangup() -> None:
            if terminal_fds and not any(map(os.isatty, terminal_fds)):
                on_stop_signal(signal.SIGHUP)
            else:
                self._reload()

        def on_stop_signal(signum: signal.Signals) -> None:
            _log.info("stopping", signal=signum.name)
            if second_signal_kills:
                for stop_signal in stop_signals:
                    loop.remove_signal_handler(stop_signal)
            self.request_stop()

        for stop_signal in stop_signals:
            loop.add_signal_handler(stop_signal, on_stop_signal, stop_signal)
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
        try:
            yield
        finally:
            for signum in (*stop_signals, signal.SIGHUP):
                loop.remove_signal_handler(signum)
            signal.signal(signal.SIGHUP, signal.SIG_IGN)  # must not interrupt the shutdown


class Runnable(Protocol):
    """The interface of a process's main object, which runs until shutdown and returns the exit
    code.

    It is a `Supervisor` or an assembled node that wraps one.
    """

    async def run(self, ready: Callable[[], None]) -> int: ...


def run_process(
    build: Callable[[], Awaitable[Runnable]],
    ready: Callable[[], None],
    end_seconds_max: float = END_SECONDS_MAX,
) -> int:
    """Build a node, run it on uvloop and return its exit code. The process is killed if shutdown
    takes longer than `end_seconds_max`.
    """
    exit_codes = SimpleQueue[int | None]()
    _Process.exit_codes = exit_codes

    def force_exit_after_timeout() -> None:
        code = exit_codes.get()
        if code is None:
            return  # the node never ran
        time.sleep(end_seconds_max)
        os._exit(code or EXIT_DIED)

    threading.Thread(target=force_exit_after_timeout, name="end", daemon=True).start()

    raise_open_file_limit()
    if not any(map(os.isatty, (0, 1, 2))):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # startup reads the configuration anyway

    async def build_and_run() -> int:
        node = await build()
        return await node.run(ready)

    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(build_and_run())
    except BaseException:
        _Process.exit_codes = None
        exit_codes.put(None)
        raise


def run_service(
    name: str,
    log_level: str,
    main: Callable[[], Coroutine[object, object, int | None]],
    traced_as: str = "",
) -> int:
    """Set up logging, run `main` on uvloop, flush the log and return the exit code. A result of
    None means success. With `traced_as`, the process can export spans under that service name.
    """

    async def run() -> int | None:
        trimming = start_background_task(trim_heap_periodically(), "heap trimming")
        try:
            return await main()
        finally:
            trimming.cancel()

    gc.set_threshold(*GC_THRESHOLDS)  # a command's threshold is too high for a long run
    configure_logging(name, log_level)
    try:
        with export_traces(traced_as), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(run()) or EXIT_OK
    finally:
        LOG.drain()


def raise_open_file_limit() -> None:
    """Raise the open file limit to `OPEN_FILES_TARGET`, or to the hard limit if that is lower."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= OPEN_FILES_TARGET:
        return
    new_limit = OPEN_FILES_TARGET
    if hard != resource.RLIM_INFINITY and hard < new_limit:
        new_limit = hard
        _log.warning("few open files", allowed=hard, wanted=OPEN_FILES_TARGET)
    resource.setrlimit(resource.RLIMIT_NOFILE, (new_limit, hard))


def tune_garbage_collector(thresholds: tuple[int, int, int] = GC_THRESHOLDS) -> None:
    """Tune Python's garbage collector to run rarely and to skip all objects that already exist."""
    gc.collect()
    gc.freeze()
    gc.collect()  # otherwise the frozen objects count towards the next full collection's threshold
    gc.set_threshold(*thresholds)


async def _stop_component(component: Component) -> None:
    try:
        async with asyncio.timeout(STOP_SECONDS_MAX):
            await component.stop()
        _log.info("stopped", part=component.name)
    except Exception as error:  # noqa: BLE001  # the parts below must still be stopped
        _log.error("did not stop", part=component.name, error=f"{type(error).__name__}: {error}")
