"""Checks the disk that holds a node's data: its file system, free space and sync latency.

Each payment waits for several synced writes, and the disk must not lose a write that it has
acknowledged. Only a power failure can test that, so these checks report the warning signs.
"""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from typing import Final

from tallystick.cli.doctor.findings import (
    Finding,
    error_finding,
    ok,
    unchecked_finding,
    warning_finding,
)
from tallystick.node.storage.key_sources import file_system_of
from tallystick.services.db.network_filesystems import network_file_system

FREE_BYTES_RECOMMENDED: Final = 20_000_000_000
"""Recommended free space in bytes. Each payment takes several hundred bytes until it is pruned."""
FREE_BYTES_MIN: Final = 5_000_000_000
"""Minimum free space in bytes, which is also the alert threshold
(docs/operations/requirements.md).
"""
WRITES: Final = 32
WRITE_BYTES: Final = 4_096
SLOW_S: Final = 0.02
"""Sync latency that triggers a warning. A modern disk takes 0.1 to 10 ms."""
TOO_SLOW_S: Final = 0.2
IMPLAUSIBLE_SYNC_S: Final = 0.000_02
"""Sync latency below which the disk is probably not persisting writes. Only a battery-backed cache
can do so within 20 µs.
"""
IN_MEMORY: Final = ("tmpfs", "ramfs")
OF_A_CONTAINER: Final = ("overlay", "aufs")
RISKY_OPTIONS: Final = ("nobarrier", "barrier=0", "data=writeback")
"""Mount options with which a power failure can lose acknowledged writes."""


def diagnose_disk(folder: Path, measure: Callable[[Path], list[float]] | None = None) -> Iterator[Finding]:  # fmt: skip
    """Yield the findings for the disk that holds `folder`, which may not exist yet."""
    there = next(each for each in (folder, *folder.parents) if _is_there(each))
    yield _file_system(there)
    yield _free_space(there)
    yield _writes(there, measure or synced_writes)


def _is_there(folder: Path) -> bool:
    """Return whether the directory exists and this user can see it.

    If not, the caller can check its parent, which is most likely on the same disk.
    """
    try:
        return folder.exists()
    except PermissionError:
        return False


def synced_writes(folder: Path) -> list[float]:
    """Measure synced writes to an anonymous temporary file, and return the duration of each in
    seconds.
    """
    took = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(WRITES):
            file.write(os.urandom(WRITE_BYTES))
            began = time.perf_counter()
            file.flush()
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - began)
    return took


def _file_system(folder: Path) -> Finding:
    try:
        mounts = Path("/proc/self/mountinfo").read_text("utf-8", "replace")
    except OSError as error:
        return unchecked_finding("file system", str(error))
    kind = file_system_of(folder.stat().st_dev, mounts)
    if not kind:
        return unchecked_finding(
            "file system", f"cannot find the mount that contains {folder}", f"findmnt -T {folder}"
        )
    if kind in IN_MEMORY:
        return error_finding(
            "file system", f"{folder} is in memory ({kind}): a reboot would delete the ledger"
        )
    if kind in OF_A_CONTAINER:
        return warning_finding("file system", f"{folder} is in the container's writable layer ({kind}) and would be deleted with it: " "mount a volume")  # fmt: skip
    if network_file_system(folder):
        return error_finding("file system", f"{folder} is on a network file system ({kind}), whose locks and syncs are not " "reliable enough for a ledger")  # fmt: skip
    risky = [each for each in _options(folder.stat().st_dev, mounts) if each in RISKY_OPTIONS]
    if risky:
        return error_finding("file system", f"{kind} is mounted with {', '.join(risky)}: a power failure could lose acknowledged " "writes",
                    "remove the option from /etc/fstab and reboot")  # fmt: skip
    return ok("file system", f"{kind} under {folder}")


def _options(device: int, mounts: str) -> list[str]:
    """Return the options of all mounts of a device."""
    number = f"{os.major(device)}:{os.minor(device)}"
    found: list[str] = []
    for line in mounts.splitlines():
        place, _, source = line.partition(" - ")
        if place.split()[2:3] == [number]:
            found += [*place.split()[5].split(","), *source.split()[-1].split(",")]
    return found


def _free_space(folder: Path) -> Finding:
    facts = os.statvfs(folder)
    free = facts.f_bavail * facts.f_frsize
    said = f"{free / 1e9:.1f} GB free under {folder}"
    if facts.f_files and facts.f_favail < 10_000:
        return error_finding("room", f"only {facts.f_favail:,} free inodes under {folder}")
    if free < FREE_BYTES_MIN:
        return error_finding("room", f"{said}: a node halts when the disk is full")
    if free < FREE_BYTES_RECOMMENDED:
        return warning_finding(
            "room", f"{said}: archive old blocks before the disk fills up ([storage] archive)"
        )
    return ok("room", said)


def _writes(folder: Path, measure: Callable[[Path], list[float]]) -> Finding:
    try:
        took = measure(folder)
    except OSError as error:
        return unchecked_finding("synced writes", f"{folder}: {error.strerror}", "run this as root or as the node's user")  # fmt: skip
    usual = median(took)
    said = f"median {usual * 1e3:.2f} ms, slowest of {len(took)} writes {max(took) * 1e3:.1f} ms"
    if usual < IMPLAUSIBLE_SYNC_S:
        return warning_finding("synced writes", f"{usual * 1e6:.0f} µs is implausibly fast. Check that acknowledged writes survive a " "power failure")  # fmt: skip
    if usual > TOO_SLOW_S:
        return error_finding("synced writes", f"{said}: this disk is too slow for a validator")
    if usual > SLOW_S:
        return warning_finding(
            "synced writes", f"{said}: each payment waits for several synced writes"
        )
    return ok("synced writes", said)
