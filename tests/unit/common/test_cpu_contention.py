"""CPU time is converted into elapsed time by the thread's recent wait for a core."""

from tallystick.common import cpu_contention
from tallystick.common.cpu_contention import SLOWDOWN_MAX, ContentionMeter


def test_estimate_follows_the_latest_sample_up_to_a_limit(tmp_path, monkeypatch):
    def estimate_after(cpu_ms, wait_ms):
        monkeypatch.setattr(cpu_contention, "thread_time_ns", lambda: cpu_ms * 10**6)
        statistics.write_text(f"0 {wait_ms * 10**6} 0\n")
        return meter.estimate_duration_s(1)

    statistics = tmp_path / "schedstat"  # missing at first, as on other systems
    monkeypatch.setattr(cpu_contention, "SCHEDULER_STATISTICS", statistics)
    monkeypatch.setattr(cpu_contention, "thread_time_ns", lambda: 0)
    meter = ContentionMeter()
    assert estimate_after(cpu_ms=1, wait_ms=100) == 1
    assert estimate_after(cpu_ms=100, wait_ms=300) == 4
    assert estimate_after(cpu_ms=200, wait_ms=300) == 1
    assert estimate_after(cpu_ms=300, wait_ms=60_000) == SLOWDOWN_MAX
