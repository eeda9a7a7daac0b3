"""Reads this process's control groups (cgroups(7), version 2) and the memory that they leave it.

`root` is the directory that contains /proc and /sys.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def iter_cgroup_folders(root: Path = Path("/")) -> Iterator[Path]:
    """Yield this process's cgroup and its ancestors. A container's limits are in the topmost."""
    try:
        groups = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in groups:
        if line.startswith("0::/"):
            group = Path(line.removeprefix("0::/"))
            yield from (root / "sys/fs/cgroup" / path for path in (group, *group.parents))


def read_free_memory_bytes(root: Path = Path("/")) -> int:
    """Return how far this service can grow before it is throttled or killed.

    Cached files count as free, because the kernel reclaims them. Without a cgroup limit, the limit
    is the machine's memory, and other processes are not counted.
    """
    free_pages = os.sysconf("SC_PHYS_PAGES")
    with suppress(OSError):
        _, resident_pages, file_pages, *_ = (root / "proc/self/statm").read_text().split()
        free_pages -= int(resident_pages) - int(file_pages)
    free_bytes = free_pages * os.sysconf("SC_PAGE_SIZE")
    for folder in iter_cgroup_folders(root):
        with suppress(OSError):  # the group has no memory controller
            limits = [(folder / name).read_text().strip() for name in ("memory.high", "memory.max")]
            for limit in filter(str.isdigit, limits):
                free_bytes = min(free_bytes, int(limit) - _read_unreclaimable_bytes(folder))
    return max(0, free_bytes)


def _read_unreclaimable_bytes(folder: Path) -> int:
    counters = map(str.split, (folder / "memory.stat").read_text().splitlines())
    return sum(int(value) for name, value in counters if name in ("anon", "shmem"))
