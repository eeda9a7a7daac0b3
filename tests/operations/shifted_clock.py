"""Runs a test in a process tree whose wall clock it can advance. The machine's clock stays."""

import os
import shutil
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from localnet.consortium import Party
from localnet.network import BOOKS
from localnet.waiting import TIMEOUT_S, wait_until

OFFSET_VARIABLE = "TALLYSTICK_TEST_CLOCK_OFFSET"


def is_clock_shiftable() -> bool:
    return OFFSET_VARIABLE in os.environ


def rerun_with_shiftable_clock(request: pytest.FixtureRequest, folder: Path) -> None:
    if sys.platform != "linux" or not (compiler := shutil.which("cc")):
        pytest.skip("shifting the clock needs Linux and a C compiler")
    with TemporaryDirectory() as shared:
        Path(shared).chmod(0o755)  # PostgreSQL may run as another user
        library, offset = Path(shared, "clock.so"), Path(shared, "offset")
        offset.write_bytes(bytes(8))
        options = "-shared", "-fPIC", f'-DOFFSET_FILE="{offset}"', "-o", library
        subprocess.run([compiler, *options, Path(__file__).with_suffix(".c"), "-ldl"], check=True)
        arguments = "-qs", f"--basetemp={folder / 'shifted'}", request.node.nodeid
        subprocess.run(
            [sys.executable, "-m", "pytest", *arguments],
            cwd=request.config.rootpath,
            env=os.environ | {"LD_PRELOAD": str(library), OFFSET_VARIABLE: str(offset)},
            check=True,
        )


def advance_clock(target: datetime) -> None:
    """Set the wall clock of this process and of all its descendants at once."""
    with Path(os.environ[OFFSET_VARIABLE]).open("r+b", buffering=0) as file:
        offset_s = int.from_bytes(file.read(), sys.byteorder)
        offset_s += int((target - datetime.now(UTC)).total_seconds()) + 1
        os.pwrite(file.fileno(), offset_s.to_bytes(8, sys.byteorder), 0)
    assert datetime.now(UTC) >= target


def wait_for_current_block(party: Party) -> None:
    now_ms = time.time() * 1_000
    wait_until(
        lambda: party.status(BOOKS)["time_ms"] >= now_ms,
        f"the books of {party.name} have no current block",
        2 * TIMEOUT_S,
    )
