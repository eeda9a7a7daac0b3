"""Handling of Ctrl-C, SIGTERM and SIGHUP, so that an interrupted command can still report the state
of its payment.

`output.report_errors` prints the report.
"""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from types import FrameType
from typing import Final

TERMINATION_SIGNALS: Final = tuple(
    number for number in signal.Signals if number.name in ("SIGTERM", "SIGHUP")
)
"""Termination signals other than SIGINT that this platform supports.

They are handled like Ctrl-C, because a user who gets no report might pay again.
"""


class _ProcessState:
    """Process-wide flags: whether the process exits after the current command, and whether it now
    ignores termination signals.
    """

    exits_after_command = False
    """Whether the process exits after the current command."""
    ignores_interrupts = False


def mark_single_command_process() -> None:
    """Declare that this process exits after the current command."""
    _ProcessState.exits_after_command = True


def is_single_command_process() -> bool:
    """Return whether this process exits after the current command."""
    return _ProcessState.exits_after_command


def ignore_interrupts() -> None:
    """Ignore termination signals from now on, because the command has sent a transaction and is
    about to exit with a known code.

    Do nothing in a process that outlives the command, such as a test.
    """
    if _ProcessState.exits_after_command and threading.current_thread() is threading.main_thread():
        _ProcessState.ignores_interrupts = True
        for signum in (signal.SIGINT, *TERMINATION_SIGNALS):
            signal.signal(signum, signal.SIG_IGN)


@contextmanager
def treat_termination_as_interrupt() -> Iterator[None]:
    """Treat the first SIGTERM or SIGHUP within the context as Ctrl-C, and ignore later ones.

    `timeout` sends its signal twice, and a second interrupt can make asyncio lose a task's wake-up
    and wait for that task forever.

    Signals that are already ignored stay ignored, as `nohup` and background jobs require.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    handled_signals = [
        signum for signum in TERMINATION_SIGNALS if signal.getsignal(signum) is signal.SIG_DFL
    ]
    is_interrupted = False

    def interrupt_once(_signum: int, _frame: FrameType | None) -> None:
        nonlocal is_interrupted
        if not is_interrupted:
            is_interrupted = True
            _raise_sigint()

    for signum in handled_signals:
        signal.signal(signum, interrupt_once)
    try:
        is_sigint_ignored = signal.getsignal(signal.SIGINT) is signal.SIG_IGN
        with _block_sigint() if is_sigint_ignored else nullcontext():
            yield
    finally:
        for signum in handled_signals:
            handler = signal.SIG_IGN if _ProcessState.ignores_interrupts else signal.SIG_DFL
            signal.signal(signum, handler)


def _raise_sigint() -> None:
    """Raise SIGINT, the only signal on which asyncio cancels its tasks cleanly."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    signal.raise_signal(signal.SIGINT)


@contextmanager
def _block_sigint() -> Iterator[None]:
    """Let SIGTERM and SIGHUP interrupt the command in a process that was started with SIGINT
    ignored.

    The context installs the default SIGINT handler, but blocks the signal until `_raise_sigint`
    unblocks and raises it.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # discards a pending SIGINT
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@contextmanager
def suppress_sigint() -> Iterator[None]:
    """Ignore Ctrl-C within the context, so that a second Ctrl-C cannot stop an interrupted command
    from reporting the state of its payment.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    previous_handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        yield
    finally:
        handler = signal.SIG_IGN if _ProcessState.ignores_interrupts else previous_handler
        signal.signal(signal.SIGINT, handler)
