"""Chooses where signatures are verified if `node.toml` does not say."""

import os
from pathlib import Path
from typing import Any, Final

CORES_MIN: Final = 4
"""Cores from which worker processes are used. With fewer, they compete with the event loop and the
disk thread, and lower the throughput.
"""
RESERVED_CORES: Final = 2
"""Cores that are left to the event loop and the disk thread."""
WORKERS_MAX: Final = 3
"""Maximum workers chosen. A signature check costs less than twice the rest of a payment, so with
three the event loop is the limit.
"""


def apply_verifier_defaults(document: dict[str, Any]) -> dict[str, Any]:
    """Return the parsed `node.toml` with worker processes set, if it has no `verifiers` and the
    machine has enough cores. A `verifier_count` in the file is kept.
    """
    if "verifiers" in document or (cores := count_usable_cores()) < CORES_MIN:
        return document
    count = min(cores - RESERVED_CORES, WORKERS_MAX)
    return {"verifiers": "processes", "verifier_count": count} | document


def count_usable_cores(root: Path = Path("/")) -> int:
    """Return the cores that this process may use, given its CPU affinity and its control group's
    CPU quota. A container sees all of its host's cores, whatever its quota.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return min([cores or 1, *_read_cpu_quotas(root)])


def _read_cpu_quotas(root: Path) -> list[int]:
    """Return the CPU quotas of this process's control group and its ancestors, in whole cores."""
    mount = root / "sys/fs/cgroup"
    groups = [
        Path(line.removeprefix("0::"))
        for line in _read_fields(root / "proc/self/cgroup")
        if line.startswith("0::/")
    ]
    limits = [
        _read_fields(mount / group.relative_to("/") / "cpu.max")
        for own_group in groups
        for group in (own_group, *own_group.parents)
    ]
    # Version 1 of control groups, as a container sees it.
    limits.append(
        _read_fields(mount / "cpu/cpu.cfs_quota_us") + _read_fields(mount / "cpu/cpu.cfs_period_us")
    )
    numeric_limits = [
        limit
        for limit in limits
        if len(limit) == 2 and all(value.isdecimal() for value in limit)  # not "max" or -1
    ]
    return [max(1, int(quota_us) // int(period_us)) for quota_us, period_us in numeric_limits]


def _read_fields(path: Path) -> list[str]:
    try:
        return path.read_text().split()
    except (OSError, ValueError):
        return []
