"""Limits a benchmark's own processes to a share of a core, with version 1 or 2 of cgroups."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from localnet.errors import ScriptError

PERIOD_US = 20_000
"""Short, so that a limited process behaves like one on a slow core."""
WEIGHT = 20
"""A multiple of the default weight, so that the other processes leave it its whole share."""


def find_cgroup_root() -> Path:
    """Return where the hierarchy with the CPU controller is mounted."""
    version_1 = Path("/sys/fs/cgroup/cpu")
    return version_1 if version_1.is_dir() else version_1.parent


@contextmanager
def limit_cpu(root: Path, pid: int, share: float) -> Iterator[None]:
    """Run a process in a new cgroup during the block. Then move it back, and remove the cgroup."""
    is_version_1 = (root / "cpu.cfs_quota_us").exists()
    quota_us = round(share * PERIOD_US)
    settings = {"cpu.max": f"{quota_us} {PERIOD_US}", "cpu.weight": str(100 * WEIGHT)}
    if is_version_1:
        settings = {"cpu.cfs_period_us": str(PERIOD_US), "cpu.cfs_quota_us": str(quota_us)}
        settings["cpu.shares"] = str(1_024 * WEIGHT)
    group = root / f"tallystick-bench-{pid}"
    with ExitStack() as stack:
        try:
            origin = root / _read_cgroup(pid, "cpu" if is_version_1 else "")
            group.mkdir()
            stack.callback(group.rmdir)
            for name, value in settings.items():
                (group / name).write_text(value)
            _move_process(pid, group)
        except OSError as error:
            raise ScriptError(
                f"cannot limit CPU time in {group}: {error.strerror}. Run this part as root, with "
                "the CPU controller enabled under --cgroup-root."
            ) from None
        stack.callback(_move_process, pid, origin)
        yield


def _read_cgroup(pid: int, controller: str) -> str:
    lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    return next((path[1:] for _, names, path in lines if controller in names.split(",")), "")


def _move_process(pid: int, group: Path) -> None:
    with suppress(ProcessLookupError):
        (group / "cgroup.procs").write_text(str(pid))
