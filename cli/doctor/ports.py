"""Finds the process that listens on a local TCP port (proc_pid_net(5))."""

from pathlib import Path

_LISTENS = "0A"
"""The state LISTEN in /proc/net/tcp."""


def listener(port: int, proc: Path = Path("/proc")) -> str:
    """Return the process that listens on `port`, such as "nginx (PID 12)", or "" if there is none.
    Only root can identify other users' processes.
    """
    sockets = {f"socket:[{inode}]" for inode in _inodes(port, proc)}
    if not sockets:
        return ""
    for process in proc.glob("[0-9]*"):
        try:
            if any(str(each.readlink()) in sockets for each in (process / "fd").iterdir()):
                name = (process / "comm").read_text("utf-8", "replace").strip()
                return f"{name} (PID {process.name})"
        except OSError:
            continue  # it has exited or belongs to another user
    return "another user's process"


def _inodes(port: int, proc: Path) -> set[str]:
    """Return the inodes of the sockets that listen on `port`."""
    found = set()
    for table in ("tcp", "tcp6"):
        try:
            lines = (proc / "net" / table).read_text().splitlines()[1:]
        except OSError:
            continue
        for fields in map(str.split, lines):
            if fields[3] == _LISTENS and int(fields[1].rpartition(":")[2], 16) == port:
                found.add(fields[9])
    return found
