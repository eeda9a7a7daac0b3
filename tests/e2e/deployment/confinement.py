"""Confines an init system or a kubelet to namespaces and cgroups that end with the test."""

import ctypes
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from localnet.waiting import wait_until

CGROUPS = Path("/sys/fs/cgroup")
NAMESPACES = "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"
MACHINE_SETTINGS = (
    *("kernel/core_pattern", "kernel/hostname", "kernel/keys/root_maxkeys", "kernel/panic"),
    *("kernel/panic_on_oops", "kernel/pid_max", "fs/file-max", "vm/overcommit_memory"),
)
"""Settings that systemd or a kubelet changes if it can."""
_CLONE_NEWNET = 0x40000000


def read_own_cgroups() -> dict[str, str]:
    """Return this process's cgroup by the controllers of each hierarchy, or "" for version 2."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    return dict(line.split(":", 2)[1:] for line in lines)


@contextmanager
def run_confined(command: list, log: Path) -> Iterator[subprocess.Popen]:
    """Run a command as process 1, below this process's cgroups. The kernel kills all of its
    descendants when the block ends or this process dies.
    """
    probe = subprocess.run([*NAMESPACES, "true"], capture_output=True, text=True, check=False)
    if probe.returncode:
        pytest.skip(f"this machine allows no namespaces: {probe.stderr.strip()}")
    settings = _read_machine_settings()
    with ExitStack() as stack:
        try:
            cgroups = list(_create_cgroups(stack))
        except OSError as error:
            pytest.skip(f"this machine allows no cgroups: {error}")
        launcher = "env", "-i", "PATH=/usr/sbin:/usr/bin", "setpriv", "--pdeathsig=KILL"
        wait_for_cgroups = "sh", "-c", 'read _ && exec "$@"', "-"
        process = subprocess.Popen(
            [*launcher, *wait_for_cgroups, *NAMESPACES, "--mount-proc", *command],
            stdin=subprocess.PIPE,
            stdout=stack.enter_context(log.open("ab")),
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        with process.stdin:
            for cgroup in cgroups:
                (cgroup / "cgroup.procs").write_text(str(process.pid))
            process.stdin.write(b"\n")
        yield process
    assert _read_machine_settings() == settings


def _read_machine_settings() -> dict[Path, str]:
    files = (Path("/proc/sys", name) for name in MACHINE_SETTINGS)
    return {file: file.read_text() for file in files if file.exists()}


def _create_cgroups(stack: ExitStack) -> Iterator[Path]:
    own_cgroups, name = read_own_cgroups(), f"tallystick-test-{secrets.token_hex(4)}"
    for controllers, path in own_cgroups.items():
        mount = controllers.removeprefix("name=") or ("unified" if len(own_cgroups) > 1 else "")
        parent = CGROUPS / mount / path.lstrip("/")
        (parent / "cgroup.procs").stat()
        cgroup = parent / name
        cgroup.mkdir()
        stack.callback(remove_cgroup, cgroup)
        if controllers == "cpuset":
            for file in ("cpuset.cpus", "cpuset.mems"):
                (cgroup / file).write_text((parent / file).read_text())
        elif controllers == "devices":
            (cgroup / "devices.deny").write_text("b *:* rw")
        elif "cpu" in controllers.split(","):
            (cgroup / "cpu.shares").write_text("3072")  # the weight of three processes
        yield cgroup


def remove_cgroup(cgroup: Path) -> None:
    def try_removing() -> bool:
        with suppress(OSError):  # its processes are still exiting
            for folder in sorted(cgroup.glob("**/"), reverse=True):
                folder.rmdir()
        return not cgroup.exists()

    wait_until(try_removing, f"{cgroup} is still in use")


@contextmanager
def enter_private_network() -> Iterator[None]:
    """Move this thread, and the threads and processes that it starts, into a new namespace."""
    libc = ctypes.CDLL(None)
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        if libc.unshare(_CLONE_NEWNET) != 0:
            pytest.skip("this machine allows no network namespaces")
        try:
            yield
        finally:
            assert libc.setns(original.fileno(), _CLONE_NEWNET) == 0
