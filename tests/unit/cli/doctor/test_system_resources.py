"""Tests for the doctor's checks of healthy, undersized and misconfigured machines, each simulated
by a directory of kernel files.
"""

from pathlib import Path

import pytest

from tallystick.cli.doctor.clock import diagnose_clock
from tallystick.cli.doctor.disk import WRITES, diagnose_disk
from tallystick.cli.doctor.findings import Finding, Verdict
from tallystick.cli.doctor.node_files import listener
from tallystick.cli.doctor.system_resources import diagnose_machine

SOUND = {
    "proc/meminfo": "MemTotal: 8000000 kB\nMemAvailable: 7000000 kB\n",
    "proc/swaps": "Filename Type Size Used Priority\n/dev/zram0 partition 100 0 100\n",
    "proc/sys/vm/overcommit_memory": "0\n",
    "proc/sys/fs/file-nr": "2000 0 9000000\n",
    "proc/self/cgroup": "0::/system.slice/node\n",
    "sys/fs/cgroup/system.slice/memory.max": "max\n",
}


def machine(root: Path, **changed: str) -> dict[str, Finding]:
    """Return the findings for a healthy machine with the files in `changed` overridden."""
    for name, text in {**SOUND, **changed}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return {finding.about: finding for finding in diagnose_machine(root)}


def test_a_sound_machine_needs_nothing(tmp_path: Path) -> None:
    found = machine(tmp_path)
    del found["system"], found["processors"], found["open files"]  # these describe the real machine
    assert {finding.verdict for finding in found.values()} == {Verdict.OK}


@pytest.mark.parametrize(
    ("file", "text", "about", "verdict"),
    [
        ("proc/meminfo", "MemTotal: 500000 kB\nMemAvailable: 1 kB\n", "memory", Verdict.MEND),
        ("proc/meminfo", "MemTotal: 8000000 kB\nMemAvailable: 1 kB\n", "memory", Verdict.LOOK),
        ("sys/fs/cgroup/system.slice/memory.max", "99999999\n", "memory", Verdict.MEND),
        ("proc/swaps", "Filename\n/dev/sda2 partition 1 0 -2\n", "swap", Verdict.LOOK),
        ("proc/sys/vm/overcommit_memory", "2\n", "overcommit", Verdict.LOOK),
        ("sys/fs/cgroup/system.slice/cpu.max", "50000 100000\n", "processors", Verdict.LOOK),
    ],
)
def test_what_a_node_would_suffer_from_is_named(
    tmp_path: Path, file: str, text: str, about: str, verdict: Verdict
) -> None:
    assert machine(tmp_path, **{file: text})[about].verdict is verdict


def test_what_cannot_be_read_is_never_called_well(tmp_path: Path) -> None:
    for finding in diagnose_machine(tmp_path):
        if finding.about in ("memory", "swap", "overcommit"):
            assert finding.verdict is Verdict.LOOK
            assert "could not be checked" in finding.says


@pytest.mark.control("PCI 10.6.1", "`tallystick doctor` reports a clock that is not synchronised")
def test_a_clock_that_nobody_keeps_is_to_be_mended() -> None:
    assert diagnose_clock(lambda: (False, 16_000_000)).verdict is Verdict.MEND
    assert diagnose_clock(lambda: (True, 700_000)).verdict is Verdict.MEND
    assert diagnose_clock(lambda: (True, 700_000), precision_ms=1_000).verdict is Verdict.OK


def test_a_clock_that_cannot_be_asked_is_not_called_well() -> None:
    def forbidden() -> tuple[bool, int]:
        raise PermissionError(1, "Operation not permitted")

    found = diagnose_clock(forbidden)
    assert found.verdict is Verdict.LOOK
    assert "Operation not permitted" in found.says


@pytest.mark.parametrize(
    ("seconds", "verdict"),
    [(0.000_001, Verdict.LOOK), (0.002, Verdict.OK), (0.05, Verdict.LOOK), (0.5, Verdict.MEND)],
)
def test_a_disk_is_judged_by_what_a_synced_write_takes(
    tmp_path: Path, seconds: float, verdict: Verdict
) -> None:
    found = {each.about: each for each in diagnose_disk(tmp_path, lambda _: [seconds] * WRITES)}
    assert found["synced writes"].verdict is verdict


def test_the_measure_leaves_nothing_behind_and_needs_no_folder_yet(tmp_path: Path) -> None:
    found = {each.about: each for each in diagnose_disk(tmp_path / "not" / "yet")}
    assert (
        "of 32" in found["synced writes"].says or "implausibly fast" in found["synced writes"].says
    )
    assert list(tmp_path.iterdir()) == []


def test_who_holds_a_port_is_named(tmp_path: Path) -> None:
    """nginx listens on port 7600 (0x1DB0). The connection to it from port 7601 is not a
    listener.
    """
    (tmp_path / "net").mkdir()
    (tmp_path / "net" / "tcp").write_text(
        "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
        "   0: 0100007F:1DB0 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 77 1\n"
        "   1: 0100007F:1DB1 0100007F:1DB0 01 00000000:00000000 00:00000000 00000000     0        0 78 1\n"
    )
    (tmp_path / "12" / "fd").mkdir(parents=True)
    assert listener(7600, tmp_path) == "another user's process"
    (tmp_path / "12" / "fd" / "3").symlink_to("socket:[77]")
    (tmp_path / "12" / "comm").write_text("nginx\n")
    assert listener(7600, tmp_path) == "nginx (PID 12)"
    assert listener(7601, tmp_path) == ""
