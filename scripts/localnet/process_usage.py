"""Reads a process's CPU time, memory use, writes and children from /proc."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def read_cpu_s(pid: int) -> float:
    """Return the user and system CPU seconds so far, including the process's threads and its
    children, such as signature verifiers.
    """
    ticks = sum(
        int(fields[index])
        for other_pid, fields in _read_statistics()
        if pid in (other_pid, int(fields[1]))
        for index in (11, 12, 13, 14)
    )
    return ticks / TICKS_PER_S


def read_tree_cpu_s(pid: int) -> float:
    """Return the CPU seconds so far of a process and all its descendants, including ended ones."""
    tree = set(list_process_tree(pid))
    ticks = (sum(map(int, fields[11:15])) for other, fields in _read_statistics() if other in tree)
    return sum(ticks) / TICKS_PER_S


def read_stolen_s_per_core() -> float:
    """Return how long the hypervisor has kept the average core waiting so far."""
    ticks = int(Path("/proc/stat").read_text().split()[8])
    return ticks / TICKS_PER_S / (os.cpu_count() or 1)


def read_pss_mb(pid: int) -> float:
    """Return the resident memory in MB, with each shared page divided among its processes."""
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return int(rollup.partition("\nPss:")[2].split()[0]) / 1024


def read_memory_mb(pid: int, kind: str = "RssAnon") -> int:
    """Return the process's memory use in MB.

    `RssAnon` is its current anonymous memory. `VmHWM` is its peak resident size, including mapped
    database pages that the kernel can reclaim.
    """
    status = Path(f"/proc/{pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith(f"{kind}:"))
    return int(line.split()[1]) // 1024


def read_written_bytes(pid: int) -> int:
    """Return the bytes that the process has written to disks. Files in memory do not count."""
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["write_bytes"])


def list_children(pid: int) -> list[int]:
    return [other_pid for other_pid, fields in _read_statistics() if int(fields[1]) == pid]


def list_process_tree(pid: int) -> list[int]:
    """Return a process and its descendants."""
    return [pid, *(other for child in list_children(pid) for other in list_process_tree(child))]


def _read_statistics() -> Iterator[tuple[int, list[bytes]]]:
    """Yield each process's id, and the fields of its `stat` file that follow its name."""
    for folder in Path("/proc").iterdir():  # `glob` can raise for a process that is exiting
        if folder.name.isdigit():
            with suppress(OSError):  # the process has exited
                yield int(folder.name), (folder / "stat").read_bytes().rpartition(b")")[2].split()
