"""Tests that an unwritable log affects neither the order of writes and messages nor a node's
ability to halt.
"""

import errno
import logging
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from tallystick.node.core.effects import DiskBatch, Effects, Halt, SendAfterSync, TraceEvent
from tallystick.server.process import log_setup
from tallystick.server.process.log_writer import LogOutput
from tests.shell.stage import Shell, frames
from tests.shell.test_driver import A
from tests.shell.virtual_time import play


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """Restore the logging configuration after the test."""
    root = logging.getLogger()
    kept = root.handlers[:], root.level
    hooks = sys.excepthook, threading.excepthook, sys.unraisablehook
    yield monkeypatch
    sys.excepthook, threading.excepthook, sys.unraisablehook = hooks
    root.handlers[:], root.level = kept
    logging.captureWarnings(False)
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()


@pytest.mark.parametrize("trouble", ["full disk", "reader that sleeps"])
def test_a_node_settles_and_halts_as_ever_while_its_log_cannot_be_written(
    tmp_path: Path, log: pytest.MonkeyPatch, trouble: str
) -> None:
    woken = threading.Event()

    def write(data: bytes) -> int:
        if trouble == "full disk":
            raise OSError(errno.ENOSPC, "No space left on device")
        woken.wait()
        return len(data)

    output = LogOutput(write)
    log.setattr(log_setup, "LOG", output)
    log_setup.configure_logging("bank-a", "debug")
    long = tuple(TraceEvent("prepare", {"height": each, "why": "x" * 1_000}) for each in range(50))
    vote = Effects(DiskBatch(1, {b"k": b"v"}), (SendAfterSync(None, b"vote"),), trace=long)
    shell = Shell(tmp_path, frames({b"p": vote, b"end": Effects(immediate=(Halt("a rule"),))}))

    async def story() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"p")
        shell.disk.sync()
        assert shell.story == ["synced 1", "promise vote to all"]
        shell.driver.on_frame(A, b"end")
        assert await shell.driver.wait_halted() == "a rule"

    try:
        play(story(), shell.loop)
    finally:
        woken.set()
    assert shell.signer.sealed
    assert list(tmp_path.glob("*")), "the diagnosis is a file of its own"
    assert output.finish(60)
    assert (output.dropped > 0) == (trouble == "full disk")
