"""Tests that a node counts only the cores that its control group may use."""

import os
from pathlib import Path

import pytest

from tallystick.node.verifier_defaults import count_usable_cores

OWN_CGROUP = {"proc/self/cgroup": "0::/bank.slice/node.service\n"}
CGROUP_V1 = {"sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000\n"}


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({}, 16),
        (OWN_CGROUP | {"sys/fs/cgroup/bank.slice/node.service/cpu.max": "max 100000\n"}, 16),
        (OWN_CGROUP | {"sys/fs/cgroup/bank.slice/node.service/cpu.max": "250000 100000\n"}, 2),
        (OWN_CGROUP | {"sys/fs/cgroup/bank.slice/cpu.max": "400000 100000\n"}, 4),
        ({"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/cpu.max": "50000 100000\n"}, 1),
        (OWN_CGROUP | {"sys/fs/cgroup/cpu.max": "6400000 100000\n"}, 16),
        (CGROUP_V1 | {"sys/fs/cgroup/cpu/cpu.cfs_quota_us": "300000\n"}, 3),
        (CGROUP_V1 | {"sys/fs/cgroup/cpu/cpu.cfs_quota_us": "-1\n"}, 16),
    ],
)
def test_cpu_quota_limits_usable_cores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], cores: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(16)))
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert count_usable_cores(tmp_path) == cores
