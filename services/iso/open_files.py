"""Detects whether a process still has a file open for writing.

Linux grants a read lease only while no process has the file open for writing (`fcntl(2)`,
"Leases"). The caller must own the file or have `CAP_LEASE`. A network file system does not know
about writers on other hosts, so the result there is always `UNKNOWN`.
"""

import fcntl
import os
import signal
import sys
from enum import Enum, auto
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
REMOTE: Final = ("nfs", "cifs", "smb", "fuse", "9p", "virtiofs", "ceph", "gfs", "ocfs", "lustre")
"""Prefixes of the file system types that other hosts can write to."""


class Writer(Enum):
    """Whether a file is open for writing."""

    NONE = auto()
    OPEN = auto()
    UNKNOWN = auto()


def writer_of(file: Path) -> Writer:
    """Return whether any process has the file open for writing at this moment."""
    if sys.platform != "linux":
        return Writer.UNKNOWN
    try:
        with file.open("rb") as opened:
            if _is_remote(os.fstat(opened.fileno()).st_dev):
                return Writer.UNKNOWN
            # A writer that opens the file during the lease triggers a signal. The default, SIGIO,
            # would terminate this process; SIGURG is ignored.
            fcntl.fcntl(opened, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(opened, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(opened, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return Writer.OPEN
    except OSError:
        return Writer.UNKNOWN
    return Writer.NONE


def _is_remote(device: int) -> bool:
    number = f"{os.major(device)}:{os.minor(device)}"
    mounts = (line.split(" ") for line in MOUNTS.read_text(errors="replace").split("\n") if line)
    return any(
        fields[2] == number and fields[fields.index("-") + 1].startswith(REMOTE)
        for fields in mounts
    )
