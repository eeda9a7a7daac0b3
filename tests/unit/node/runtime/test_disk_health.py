"""Tests that a slow, full or unwritable disk is reported to the operator."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from tallystick.node.runtime.crash_report import (
    RESERVE_BYTES,
    RESERVE_FILE,
    reserve_crash_report_space,
    write_diagnosis,
    write_with_timeout,
)
from tallystick.node.runtime.disk_health import (
    RECENT_SECONDS,
    SAMPLED_WRITES,
    SLOW_SECONDS,
    STUCK_SECONDS,
    DiskHealth,
)
from tests.privileges import enforce_file_permissions


class FakeClock:
    def __init__(self) -> None:
        self.now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


def simulate_writes(
    health: DiskHealth, clock: FakeClock, seconds: float, times: int = SAMPLED_WRITES
) -> None:
    for _ in range(times):
        health.begin_write()
        clock.now_s += seconds
        health.end_write()


def test_disk_is_reported_slow_when_half_of_recent_writes_are_slow(tmp_path: Path) -> None:
    clock = FakeClock()
    health = DiskHealth(tmp_path, clock)
    assert health.list_problems() == ()
    simulate_writes(health, clock, 0.01)
    simulate_writes(health, clock, SLOW_SECONDS, SAMPLED_WRITES // 2 - 1)
    assert health.list_problems() == ()
    simulate_writes(health, clock, SLOW_SECONDS, 2)
    assert health.list_problems() == ("this node's disk is slow: a write takes 1.0 s",)
    assert health.write_latency_s() == SLOW_SECONDS
    clock.now_s += RECENT_SECONDS
    assert health.list_problems() == ()


def test_stuck_write_is_reported_until_it_ends(tmp_path: Path) -> None:
    clock = FakeClock()
    health = DiskHealth(tmp_path, clock)
    health.begin_write()
    clock.now_s += STUCK_SECONDS - 0.1
    assert health.list_problems() == ()
    clock.now_s += 0.1
    assert health.list_problems() == ("this node's disk is slow: a write has taken 3.0 s so far",)
    health.end_write()
    assert health.list_problems() == ()


def test_missing_folder_is_reported_until_it_returns(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    health = DiskHealth(folder)
    with capture_logs() as logs:
        health.check()
    assert health.list_problems() == ("the data folder cannot be read",)
    assert (logs[0]["folder"], logs[0]["why"]) == (str(folder), "No such file or directory")
    folder.mkdir()
    health.check()
    assert health.list_problems() == ()
    assert health.free_bytes > 0


def test_unwritable_folder_is_reported(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    health = DiskHealth(tmp_path)
    with enforce_file_permissions():
        health.check()
    tmp_path.chmod(0o700)
    assert health.list_problems() == ("the data folder is not writable by this node's user",)


# -- halt diagnosis on a full disk --

DIAGNOSIS_SCRIPT = """
import json, resource, signal, sys
from pathlib import Path
from tallystick.node.core.effects import TraceEvent
from tallystick.node.runtime.crash_report import RESERVE_BYTES, write_diagnosis
trace = [(at, TraceEvent("step", {"text": "x" * 600})) for at in range(512)]
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[2]), resource.RLIM_INFINITY))
try:
    print(write_diagnosis(Path(sys.argv[1]), 7, "the disk is full", OSError("no room"), None, trace))
except OSError as error:
    print(type(error).__name__)
"""


def write_diagnosis_with_limit(folder: Path, bytes_max: int) -> str:
    """Write a halt diagnosis in a subprocess whose file size limit is `bytes_max`."""
    command = [sys.executable, "-c", DIAGNOSIS_SCRIPT, str(folder), str(bytes_max)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def test_diagnosis_on_full_disk_is_shortened_but_valid(tmp_path: Path) -> None:
    reserve_crash_report_space(tmp_path)
    reserve_crash_report_space(tmp_path)
    assert (tmp_path / RESERVE_FILE).stat().st_blocks * 512 >= RESERVE_BYTES
    path = Path(write_diagnosis_with_limit(tmp_path, RESERVE_BYTES))
    bundle = json.loads(path.read_text())
    assert bundle["sentence"] == "the disk is full"
    assert bundle["error"]["sentence"] == "no room"
    assert 20 < len(bundle["trace"]) < 512
    assert bundle["trace"][-1]["at_ms"] == 511
    assert list(tmp_path.iterdir()) == [path]


def test_unwritable_diagnosis_leaves_no_empty_file(tmp_path: Path) -> None:
    assert write_diagnosis_with_limit(tmp_path, 100) == "OSError"
    assert list(tmp_path.iterdir()) == []


def test_crash_report_keeps_reserved_space_when_disk_is_not_full(tmp_path: Path) -> None:
    reserve_crash_report_space(tmp_path)
    path = write_diagnosis(tmp_path, 7, "a step failed", None, {"height": 3}, ())
    assert sorted(tmp_path.iterdir()) == [path, tmp_path / RESERVE_FILE]


def test_diagnosis_write_times_out_on_hung_disk(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "halt-7.json")  # opening a FIFO blocks until there is a reader
    with pytest.raises(OSError, match="the disk is not responding"):
        write_with_timeout(lambda: write_diagnosis(tmp_path, 7, "halted", None, None, ()), 0.01)


def test_diagnosis_write_error_is_propagated(tmp_path: Path) -> None:
    (tmp_path / "diagnosis").touch()
    with pytest.raises(FileExistsError):
        write_with_timeout(lambda: write_diagnosis(tmp_path / "diagnosis", 7, "", None, None, ()))
