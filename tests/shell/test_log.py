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
from tests.shell.fakes import A, DriverHarness, make_frame_script
from tests.shell.virtual_time import run_until_complete


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """Restore the logging configuration after the test."""
    root = logging.getLogger()
    saved_config = root.handlers[:], root.level
    hooks = sys.excepthook, threading.excepthook, sys.unraisablehook
    yield monkeypatch
    sys.excepthook, threading.excepthook, sys.unraisablehook = hooks
    root.handlers[:], root.level = saved_config
    logging.captureWarnings(False)
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()


@pytest.mark.parametrize("trouble", ["full disk", "reader that sleeps"])
def test_node_syncs_and_halts_with_unwritable_log(
    tmp_path: Path, log: pytest.MonkeyPatch, trouble: str
) -> None:
    unblocked = threading.Event()

    def write(data: bytes) -> int:
        if trouble == "full disk":
            raise OSError(errno.ENOSPC, "No space left on device")
        unblocked.wait()
        return len(data)

    output = LogOutput(write)
    log.setattr(log_setup, "LOG", output)
    log_setup.configure_logging("bank-a", "debug")
    large_trace = tuple(
        TraceEvent("prepare", {"height": height, "why": "x" * 1_000}) for height in range(50)
    )
    vote = Effects(DiskBatch(1, {b"k": b"v"}), (SendAfterSync(None, b"vote"),), trace=large_trace)
    shell = DriverHarness(
        tmp_path, make_frame_script({b"p": vote, b"end": Effects(immediate=(Halt("a rule"),))})
    )

    async def scenario() -> None:
        await shell.driver.start()
        shell.driver.on_frame(A, b"p")
        shell.disk.sync()
        assert shell.log == ["synced 1", "promise vote to all"]
        shell.driver.on_frame(A, b"end")
        assert await shell.driver.wait_halted() == "a rule"

    try:
        run_until_complete(scenario(), shell.loop)
    finally:
        unblocked.set()
    assert shell.signer.sealed
    assert list(tmp_path.glob("*")), "the diagnosis is a file of its own"
    assert output.drain(60)
    assert (output.dropped > 0) == (trouble == "full disk")
