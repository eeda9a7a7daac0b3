"""Runs an event loop on a background thread for synchronous callers.

Any number of threads may call `run` concurrently. Callbacks, such as signing and storing the signed
transaction, run on the calling thread, because databases, key stores and web frameworks keep
thread-local state. See `on_callers_thread`.

A forked child has no loop thread but inherits the parent's connections. The loop is therefore
paused during a fork, and the child discards the inherited connections and starts its own loop.
"""

import asyncio
import os
import selectors
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future, wait
from contextvars import ContextVar
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, TypeAlias, TypeVar

from tallystick.wallet.errors import Closed

T = TypeVar("T")
Work: TypeAlias = SimpleQueue[Callable[[], None] | None]

END_S_MAX: Final = 10.0
"""Seconds that `close` waits for calls in progress. They finish on their own once the connections
are closed.
"""

REST_S_MAX: Final = 1.0
"""Seconds that a fork waits for the loop to pause."""

CLOSED_MEANWHILE: Final = (
    "the wallet was closed during the call; a transaction that it was sending may still settle"
)
CLOSED_HINT: Final = "Connect a new wallet and repeat the call with the same id."

_CALLER: Final[ContextVar[Work | None]] = ContextVar("wallet_caller", default=None)
"""The queue of callbacks for the thread that is waiting for the current call."""


async def on_callers_thread(function: Callable[..., T], *args: object) -> T:
    """Run `function(*args)` on the thread that called `LoopThread.run`, without blocking the loop.
    If there is no such thread, call it directly.
    """
    work = _CALLER.get()
    if work is None:
        return function(*args)
    loop = asyncio.get_running_loop()
    done: asyncio.Future[T] = loop.create_future()

    def tell(set_: Callable[[Any], None], what: object) -> None:
        if not done.done():
            set_(what)

    def do() -> None:
        try:
            result = function(*args)
        except Exception as error:  # noqa: BLE001  # the call raises it, or deals with it
            loop.call_soon_threadsafe(tell, done.set_exception, error)
        else:
            loop.call_soon_threadsafe(tell, done.set_result, result)

    work.put(do)
    return await done


def queued_on_caller(function: Callable[..., None] | None) -> Callable[..., None] | None:
    """Wrap a callback so that its invocations are queued, in order, on the calling thread."""
    if function is None:
        return None
    heard = function

    def tell(*args: object) -> None:
        work = _CALLER.get()
        if work is None:
            heard(*args)
        else:
            work.put(partial(heard, *args))

    return tell


class LoopThread:
    """Runs coroutines for other threads on a background event loop. After a fork, the child's first
    call creates a new loop.
    """

    def __init__(self, forked: Callable[[], None], runner: asyncio.Runner | None = None) -> None:
        """Start the loop thread.

        Args:
            forked: Called in a child process before its first call, to discard state that belongs
                to the parent's loop.
            runner: The runner whose loop to use; `close` closes it. By default a new one is
                created.
        """
        self._forked = forked
        self._gate = threading.Lock()
        """Held while starting a call, closing, or forking."""
        self._closed = False
        self._begin(runner)
        _THREADS.add(self)

    def run(self, call: Coroutine[Any, Any, T], *, lasts: bool = False) -> T:
        """Run a coroutine on the loop and return its result. Raise `Closed` if the loop was closed.

        Set `lasts` if the coroutine may wait indefinitely, so that `close` cancels it. An exception
        in the waiting thread, such as KeyboardInterrupt, also cancels it.
        """
        work: Work = SimpleQueue()
        with self._gate:
            if self._closed:
                call.close()
                raise Closed("the wallet is closed; nothing was sent")
            if self._process != os.getpid():
                self._forked()
                self._begin()
            before = _CALLER.set(work)
            try:  # The coroutine copies this thread's context, and with it the callback queue.
                future = asyncio.run_coroutine_threadsafe(call, self._loop)
            finally:
                _CALLER.reset(before)
            self._calls[future] = lasts
        future.add_done_callback(lambda _: work.put(None))
        try:
            while (todo := work.get()) is not None:
                todo()
            return future.result()
        except CancelledError:
            raise Closed(CLOSED_MEANWHILE, hint=CLOSED_HINT) from None
        finally:
            future.cancel()
            self._calls.pop(future, None)

    def close(self, last: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a final cleanup coroutine that ends the calls in progress, then stop the event loop.
        Waiting threads still get their results. This method is idempotent.
        """
        with self._gate:
            if self._closed:
                return
            self._closed = True
            if self._process != os.getpid():
                return  # This process never made a call, so it has no loop.
        asyncio.run_coroutine_threadsafe(last(), self._loop).result()
        calls = dict(self._calls)
        wait([future for future, lasts in calls.items() if not lasts], END_S_MAX)
        for future in calls:
            future.cancel()
        self._rest()
        self._runner.close()

    def _begin(self, runner: asyncio.Runner | None = None) -> None:
        """Create and start an event loop for the current process."""
        self._process = os.getpid()
        self._calls: dict[Future[Any], bool] = {}
        """The calls in progress, and whether each may wait indefinitely."""
        self._selector: selectors.BaseSelector | None = None
        if runner is None and sys.platform != "win32":
            selector = self._selector = selectors.DefaultSelector()
            runner = asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector))
        self._runner = runner or asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._go_on()

    def _go_on(self) -> None:
        self._thread = threading.Thread(
            target=self._loop.run_forever, name="tallystick-wallet", daemon=True
        )
        self._thread.start()

    def _rest(self, timeout_s: float | None = None) -> None:
        """Pause the event loop and wait for its thread to exit. `_go_on` resumes the loop.

        If the loop has not paused within the timeout, the caller can withdraw the request by
        cancelling `_stopping`.
        """
        stopping = self._stopping = Future[None]()

        def stop() -> None:
            if stopping.set_running_or_notify_cancel():
                self._loop.stop()

        self._loop.call_soon_threadsafe(stop)
        self._thread.join(timeout_s)

    def before_fork(self) -> None:
        """Pause the loop before a fork, so that the child inherits no half-finished operation."""
        self._gate.acquire()
        if not self._closed and self._process == os.getpid():
            self._rest(REST_S_MAX)

    def after_fork(self, child: bool) -> None:
        """Resume the loop in the parent, or discard the inherited connections in the child."""
        if not self._closed and child:
            self._let_go()
        elif not self._closed and self._process == os.getpid() and not self._stopping.cancel():
            self._thread.join()
            self._go_on()
        self._gate.release()

    def _let_go(self) -> None:
        """Redirect the sockets inherited from the parent to /dev/null.

        Closing them later then neither notifies the peer nor unregisters them from the selector
        that both processes share.
        """
        _LEFT.append((self._loop, self._runner))
        if self._selector is None:
            return
        shared = [key.fd for key in self._selector.get_map().values()]
        if isinstance(self._selector, selectors.EpollSelector):
            shared.append(self._selector.fileno())
        nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
        for each in shared:
            os.dup2(nothing, each, inheritable=False)
        os.close(nothing)


_THREADS: Final[weakref.WeakSet[LoopThread]] = weakref.WeakSet()
_LEFT: Final[list[object]] = []
"""Event loops inherited from a parent process. They never run here, and are kept referenced to
prevent their cleanup.
"""


class _Fork:
    """Fork hooks that pause and resume all loop threads."""

    def __init__(self) -> None:
        self._resting: list[LoopThread] = []

    def before(self) -> None:
        self._resting = list(_THREADS)
        for each in self._resting:
            each.before_fork()

    def after(self, child: bool) -> None:
        resting, self._resting = self._resting, []
        for each in resting:
            each.after_fork(child)


if hasattr(os, "register_at_fork"):
    _FORK: Final = _Fork()
    os.register_at_fork(
        before=_FORK.before,
        after_in_parent=partial(_FORK.after, False),
        after_in_child=partial(_FORK.after, True),
    )
