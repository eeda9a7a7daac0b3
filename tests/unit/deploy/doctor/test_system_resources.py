"""Tests for the doctor's checks of healthy, undersized and misconfigured machines, each simulated
by a directory of kernel files.
"""

from pathlib import Path

import pytest

from tallystick.deploy.doctor.clock import diagnose_clock
from tallystick.deploy.doctor.disk import WRITE_COUNT, diagnose_disk
from tallystick.deploy.doctor.findings import Finding, Verdict
from tallystick.deploy.doctor.node_files import find_listening_process
from tallystick.deploy.doctor.system_resources import diagnose_machine

HEALTHY_FILES = {
    "proc/meminfo": "MemTotal: 8000000 kB\nMemAvailable: 7000000 kB\n",
    "proc/swaps": "Filename Type Size Used Priority\n/dev/zram0 partition 100 0 100\n",
    "proc/sys/vm/overcommit_memory": "0\n",
    "proc/sys/fs/file-nr": "2000 0 9000000\n",
    "proc/self/cgroup": "0::/system.slice/node\n",
    "sys/fs/cgroup/system.slice/memory.max": "max\n",
}


def diagnose_fake_machine(root: Path, **overrides: str) -> dict[str, Finding]:
    """Return the findings for a healthy machine with the files in `overrides` overridden."""
    for name, text in {**HEALTHY_FILES, **overrides}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return {finding.subject: finding for finding in diagnose_machine(root)}


def test_healthy_machine_has_no_findings(tmp_path: Path) -> None:
    findings = diagnose_fake_machine(tmp_path)
    del (
        findings["system"],
        findings["processors"],
        findings["open files"],
    )  # these describe the real machine
    assert {finding.severity for finding in findings.values()} == {Verdict.OK}


@pytest.mark.parametrize(
    ("file", "text", "about", "verdict"),
    [
        ("proc/meminfo", "MemTotal: 500000 kB\nMemAvailable: 1 kB\n", "memory", Verdict.ERROR),
        ("proc/meminfo", "MemTotal: 8000000 kB\nMemAvailable: 1 kB\n", "memory", Verdict.WARNING),
        ("sys/fs/cgroup/system.slice/memory.max", "99999999\n", "memory", Verdict.ERROR),
        ("proc/swaps", "Filename\n/dev/sda2 partition 1 0 -2\n", "swap", Verdict.WARNING),
        ("proc/sys/vm/overcommit_memory", "2\n", "overcommit", Verdict.WARNING),
        ("sys/fs/cgroup/system.slice/cpu.max", "50000 100000\n", "processors", Verdict.WARNING),
    ],
)
def test_resource_problem_is_reported_with_severity(
    tmp_path: Path, file: str, text: str, about: str, verdict: Verdict
) -> None:
    assert diagnose_fake_machine(tmp_path, **{file: text})[about].severity is verdict


def test_unreadable_kernel_files_give_warning(tmp_path: Path) -> None:
    for finding in diagnose_machine(tmp_path):
        if finding.subject in ("memory", "swap", "overcommit"):
            assert finding.severity is Verdict.WARNING
            assert "could not be checked" in finding.message


@pytest.mark.control("PCI 10.6.1", "`tallystick doctor` reports a clock that is not synchronised")
def test_unsynchronised_clock_is_an_error() -> None:
    assert diagnose_clock(lambda: (False, 16_000_000)).severity is Verdict.ERROR
    assert diagnose_clock(lambda: (True, 700_000)).severity is Verdict.ERROR
    assert diagnose_clock(lambda: (True, 700_000), precision_ms=1_000).severity is Verdict.OK


def test_unreadable_clock_status_gives_warning() -> None:
    def raise_permission_error() -> tuple[bool, int]:
        raise PermissionError(1, "Operation not permitted")

    finding = diagnose_clock(raise_permission_error)
    assert finding.severity is Verdict.WARNING
    assert "Operation not permitted" in finding.message


@pytest.mark.parametrize(
    ("seconds", "verdict"),
    [
        (0.000_001, Verdict.WARNING),
        (0.002, Verdict.OK),
        (0.05, Verdict.WARNING),
        (0.5, Verdict.ERROR),
    ],
)
def test_disk_verdict_depends_on_sync_latency(
    tmp_path: Path, seconds: float, verdict: Verdict
) -> None:
    findings = {
        finding.subject: finding
        for finding in diagnose_disk(tmp_path, lambda _: [seconds] * WRITE_COUNT)
    }
    assert findings["synced writes"].severity is verdict


def test_disk_check_handles_missing_folder_and_cleans_up(tmp_path: Path) -> None:
    findings = {finding.subject: finding for finding in diagnose_disk(tmp_path / "not" / "yet")}
    assert (
        "of 32" in findings["synced writes"].message
        or "implausibly fast" in findings["synced writes"].message
    )
    assert list(tmp_path.iterdir()) == []


def test_port_check_names_process_that_holds_port(tmp_path: Path) -> None:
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
    assert find_listening_process(7600, tmp_path) == "another user's process"
    (tmp_path / "12" / "fd" / "3").symlink_to("socket:[77]")
    (tmp_path / "12" / "comm").write_text("nginx\n")
    assert find_listening_process(7600, tmp_path) == "nginx (PID 12)"
    assert find_listening_process(7601, tmp_path) == ""
