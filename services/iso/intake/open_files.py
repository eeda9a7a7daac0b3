"""Detects whether a process still has a file open for writing.

Linux grants a read lease only while no process has the file open for writing (`fcntl(2)`,
"Leases"). The caller must own the file or have `CAP_LEASE`. A network file system does not know
about writers on other hosts, so the result there is always `UNKNOWN`.
"""

import fcntl
import os
import signal
import sys
import time
from enum import Enum, auto
from functools import lru_cache
from pathlib import Path
from typing import Final

MOUNTINFO_PATH: Final = Path("/proc/self/mountinfo")
REMOTE_FS_PREFIXES: Final = (
    "nfs",
    "cifs",
    "smb",
    "fuse",
    "9p",
    "virtiofs",
    "ceph",
    "gfs",
    "ocfs",
    "lustre",
)
"""Prefixes of the file system types that other hosts can write to."""


class WriterState(Enum):
    """Whether a file is open for writing."""

    NONE = auto()
    OPEN = auto()
    UNKNOWN = auto()


def detect_writer(file: Path) -> WriterState:
    """Return whether any process has the file open for writing at this moment."""
    if sys.platform != "linux":
        return WriterState.UNKNOWN
    try:
        with file.open("rb") as stream:
            if _is_remote_device(os.fstat(stream.fileno()).st_dev):
                return WriterState.UNKNOWN
            # A writer that opens the file during the lease triggers a signal. The default, SIGIO,
            # would terminate this process; SIGURG is ignored.
            fcntl.fcntl(stream, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(stream, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(stream, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return WriterState.OPEN
    except OSError:
        return WriterState.UNKNOWN
    return WriterState.NONE


def _is_remote_device(device: int) -> bool:
    return _is_remote_device_cached(MOUNTINFO_PATH, device, int(time.monotonic()))


@lru_cache(maxsize=16)
def _is_remote_device_cached(mountinfo: Path, device: int, _second: int) -> bool:
    """Return whether a device is remote. The result is reused within one second."""
    device_id = f"{os.major(device)}:{os.minor(device)}"
    mounts = (line.split(" ") for line in mountinfo.read_text(errors="replace").split("\n") if line)
    return any(
        fields[2] == device_id and fields[fields.index("-") + 1].startswith(REMOTE_FS_PREFIXES)
        for fields in mounts
    )
