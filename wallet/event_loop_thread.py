"""An event loop on a thread of its own, for a program whose threads wait for its answers.

Any number of threads may call `run` at the same time. What a call does for its caller (signing, keeping what was signed) happens on the
caller's own thread, since databases, key stores and web frameworks tie their state to it: see `on_callers_thread`.

A fork leaves the child without this thread and with copies of its parent's connections. So the thread rests while the process forks, and
the child lets go of the copies and begins with a loop of its own.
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
"""How long `close` waits for calls that are under way. They end by themselves once the connections are closed."""

REST_S_MAX: Final = 1.0
"""How long a fork waits for the loop to rest."""

CLOSED_MEANWHILE: Final = "this wallet was closed meanwhile: what it was sending may settle yet"
CLOSED_HINT: Final = "Connect a new wallet, and make the same call under the same id."

_CALLER: Final[ContextVar[Work | None]] = ContextVar("wallet_caller", default=None)
"""What the thread that waits for the present call is to do meanwhile."""


async def on_callers_thread(function: Callable[..., T], *args: object) -> T:
    """`function(*args)` on the thread that called `LoopThread.run`, while the loop goes on. At once where there is no such thread."""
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


def told_to_caller(function: Callable[..., None] | None) -> Callable[..., None] | None:
    """A function that a call may use to report: `function` is called with the same arguments on the caller's thread, in order."""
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
    """Runs coroutines for other threads until it is closed. Each process has its own loop: the first call after a fork makes it."""

    def __init__(self, forked: Callable[[], None], runner: asyncio.Runner | None = None) -> None:
        """`forked` is called in a child process before its first call: whatever belongs to the parent's loop has to be forgotten.
        `runner`: whose loop to use, which is closed in the end; None: a new one."""
        self._forked = forked
        self._gate = threading.Lock()
        """Held by whoever begins a call, ends the thread or forks the process."""
        self._closed = False
        self._begin(runner)
        _THREADS.add(self)

    def run(self, call: Coroutine[Any, Any, T], *, lasts: bool = False) -> T:
        """What the coroutine returns or raises. `lasts`: it may wait for ever, so closing cancels it.

        An exception that reaches the waiting thread, such as KeyboardInterrupt, cancels the coroutine. `Closed` if this was closed."""
        work: Work = SimpleQueue()
        with self._gate:
            if self._closed:
                call.close()
                raise Closed("this wallet is closed: nothing was sent")
            if self._process != os.getpid():
                self._forked()
                self._begin()
            before = _CALLER.set(work)
            try:  # the coroutine runs in a copy of this thread's context, so it knows whom to ask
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
        """Run `last`, which ends what is under way, and stop. Other threads get the outcomes of their calls. May be called again."""
        with self._gate:
            if self._closed:
                return
            self._closed = True
            if self._process != os.getpid():
                return  # nothing was ever asked in this process
        asyncio.run_coroutine_threadsafe(last(), self._loop).result()
        calls = dict(self._calls)
        wait([future for future, lasts in calls.items() if not lasts], END_S_MAX)
        for future in calls:
            future.cancel()
        self._rest()
        self._runner.close()

    def _begin(self, runner: asyncio.Runner | None = None) -> None:
        """Start a loop for this process."""
        self._process = os.getpid()
        self._calls: dict[Future[Any], bool] = {}
        """Those under way, and whether each may last for ever."""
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
        """Let the loop stand still until `_go_on`. If it has not come to that in time, cancelling `_stopping` keeps it running."""
        stopping = self._stopping = Future[None]()

        def stop() -> None:
            if stopping.set_running_or_notify_cancel():
                self._loop.stop()

        self._loop.call_soon_threadsafe(stop)
        self._thread.join(timeout_s)

    def before_fork(self) -> None:
        """Come to rest, so that the child is a copy of a process in which nothing of ours is half done."""
        self._gate.acquire()
        if not self._closed and self._process == os.getpid():
            self._rest(REST_S_MAX)

    def after_fork(self, child: bool) -> None:
        """Go on in the parent; let go of its connections in the child."""
        if not self._closed and child:
            self._let_go()
        elif not self._closed and self._process == os.getpid() and not self._stopping.cancel():
            self._thread.join()
            self._go_on()
        self._gate.release()

    def _let_go(self) -> None:
        """Turn this process's copies of the parent's sockets into /dev/null: closing them later then says nothing to the other side, and
        takes nothing out of the selector that both processes share."""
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
"""A parent's loops. They never run here, and are kept so that nothing of theirs is tidied up."""


class _Fork:
    """Brings all threads to rest for a fork."""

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
