"""A node records what it has left, and `doctor` estimates how many days that lasts."""

import pytest

from tallystick.common.process_limits import read_free_memory_bytes
from tallystick.common.time_units import HOUR_MS
from tallystick.deploy.doctor.capacity import diagnose_capacity
from tallystick.deploy.doctor.findings import Verdict
from tallystick.node.runtime import capacity_log
from tallystick.node.runtime.capacity_log import CapacityLog, load_readings


def record_hours(folder, hourly_free_mb) -> None:
    """Record one run of a node, whose disk and memory have the same amount free."""
    log = CapacityLog(folder, 0)
    with pytest.MonkeyPatch.context() as patch:
        for hour, free_mb in enumerate(hourly_free_mb, 1):
            patch.setattr(capacity_log, "unix_ms", lambda hour=hour: hour * HOUR_MS)
            patch.setattr(capacity_log, "read_free_memory_bytes", lambda mb=free_mb: mb * 10**6)
            for second in (0, 5):
                log.record_if_due(3_600 * hour + second, free_mb * 10**6)


@pytest.mark.parametrize(
    ("hourly_free_mb", "severity", "text"),
    [
        (range(744, 695, -1), Verdict.WARNING, "about 29 days, at 24.0 MB a day"),
        (range(792, 743, -1), Verdict.OK, "about 31 days"),
        ([100] * 48, Verdict.OK, "over ten years"),
        ([0] * 48, Verdict.WARNING, "has been reached"),
        (range(23, 0, -1), Verdict.OK, "none yet"),
    ],
)
def test_doctor_warns_a_month_ahead(tmp_path, hourly_free_mb, severity, text):
    record_hours(tmp_path, hourly_free_mb)
    disk, memory = diagnose_capacity(tmp_path)
    for finding in (disk, memory):
        assert text in finding.message
        assert finding.severity is severity
        assert bool(finding.remedy) == (severity is Verdict.WARNING)


def test_memory_forecast_ignores_the_warm_up(tmp_path):
    record_hours(tmp_path, [*range(1_000, 280, -30), *[280] * 24])
    disk, memory = diagnose_capacity(tmp_path)
    assert (disk.severity, memory.severity) == (Verdict.WARNING, Verdict.OK)


def test_log_replaces_a_damaged_file_and_keeps_a_week_across_restarts(tmp_path):
    (tmp_path / capacity_log.FILE_NAME).write_text("[{")
    record_hours(tmp_path, range(100))
    record_hours(tmp_path, range(100, 169))
    free_mb = [reading.disk_free_bytes // 10**6 for reading in load_readings(tmp_path)]
    assert free_mb == list(range(1, 169))


@pytest.mark.parametrize(
    ("group", "high", "free_bytes"), [("system.slice/node", "750", 640), ("", "max", 890)]
)
def test_free_memory_uses_the_lowest_limit_without_cached_files(tmp_path, group, high, free_bytes):
    files = {
        "proc/self/cgroup": f"0::/{group}",
        f"sys/fs/cgroup/{group}/memory.high": high,
        f"sys/fs/cgroup/{group}/memory.max": "1000",
        f"sys/fs/cgroup/{group}/memory.stat": "anon 100\nfile 500\nshmem 10",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert read_free_memory_bytes(tmp_path) == free_bytes
