"""Tests that a slow, full or unwritable disk is reported to the operator."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.node.runtime.crash_report import (
    RESERVE,
    RESERVE_BYTES,
    reserve_space,
    write_diagnosis,
    write_in_time,
)
from tallystick.node.runtime.disk_health import (
    RECENT_SECONDS,
    SLOW_SECONDS,
    STUCK_SECONDS,
    WRITES,
    DiskHealth,
)


class Steady:
    def __init__(self) -> None:
        self.now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


def written(health: DiskHealth, steady: Steady, seconds: float, times: int = WRITES) -> None:
    for _ in range(times):
        health.begin()
        steady.now_s += seconds
        health.end()


def test_a_disk_is_slow_when_half_of_its_last_writes_were(tmp_path: Path) -> None:
    steady = Steady()
    health = DiskHealth(tmp_path, steady)
    assert health.troubles() == ()
    written(health, steady, 0.01)
    written(health, steady, SLOW_SECONDS, WRITES // 2 - 1)
    assert health.troubles() == ()
    written(health, steady, SLOW_SECONDS, 2)
    assert health.troubles() == ("this node's disk is slow: a write takes 1.0 s",)
    assert health.write_seconds() == SLOW_SECONDS
    steady.now_s += RECENT_SECONDS
    assert health.troubles() == ()


def test_one_write_that_does_not_end_is_told_while_it_lasts(tmp_path: Path) -> None:
    steady = Steady()
    health = DiskHealth(tmp_path, steady)
    health.begin()
    steady.now_s += STUCK_SECONDS - 0.1
    assert health.troubles() == ()
    steady.now_s += 0.1
    assert health.troubles() == ("this node's disk is slow: a write has taken 3.0 s so far",)
    health.end()
    assert health.troubles() == ()


def test_a_folder_that_is_gone_is_told_and_told_again_when_it_is_back(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    health = DiskHealth(folder)
    health.look()
    (trouble,) = health.troubles()
    assert trouble == f"the data folder {folder} cannot be read: No such file or directory"
    folder.mkdir()
    health.look()
    assert health.troubles() == ()
    assert health.free_bytes > 0


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write everywhere")
def test_a_folder_without_rights_is_told(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    health = DiskHealth(tmp_path)
    health.look()
    tmp_path.chmod(0o700)
    assert "is not writable" in health.troubles()[0]


# -- halt diagnosis on a full disk --

STORY = """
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


def halted(folder: Path, bytes_max: int) -> str:
    """Write a halt diagnosis in a subprocess whose file size limit is `bytes_max`."""
    command = [sys.executable, "-c", STORY, str(folder), str(bytes_max)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def test_on_a_full_disk_the_diagnosis_is_shorter_and_whole(tmp_path: Path) -> None:
    reserve_space(tmp_path)
    reserve_space(tmp_path)
    assert (tmp_path / RESERVE).stat().st_blocks * 512 >= RESERVE_BYTES
    path = Path(halted(tmp_path, RESERVE_BYTES))
    bundle = json.loads(path.read_text())
    assert bundle["sentence"] == "the disk is full"
    assert bundle["error"]["sentence"] == "no room"
    assert 20 < len(bundle["trace"]) < 512
    assert bundle["trace"][-1]["at_ms"] == 511
    assert list(tmp_path.iterdir()) == [path]


def test_a_diagnosis_that_cannot_be_written_leaves_no_empty_file(tmp_path: Path) -> None:
    assert halted(tmp_path, 100) == "OSError"
    assert list(tmp_path.iterdir()) == []


def test_with_room_the_diagnosis_is_whole_and_the_reserve_stays(tmp_path: Path) -> None:
    reserve_space(tmp_path)
    path = write_diagnosis(tmp_path, 7, "a step failed", None, {"height": 3}, ())
    assert sorted(tmp_path.iterdir()) == [path, tmp_path / RESERVE]


def test_a_disk_that_hangs_does_not_keep_a_halted_node_from_ending(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "halt-7.json")  # opening a FIFO blocks until there is a reader
    with pytest.raises(OSError, match="the disk is not responding"):
        write_in_time(lambda: write_diagnosis(tmp_path, 7, "halted", None, None, ()), 0.01)


def test_an_error_in_writing_is_told_as_it_is(tmp_path: Path) -> None:
    (tmp_path / "diagnosis").touch()
    with pytest.raises(FileExistsError):
        write_in_time(lambda: write_diagnosis(tmp_path / "diagnosis", 7, "", None, None, ()))
