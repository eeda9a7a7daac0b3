"""Manages one directory per server, containing its data, its logs and the ids of its processes.

This module sets the directory's owner, signals only processes that it started, and installs
packages without starting their services. Server-specific setup is in each server's module.
"""

import contextlib
import fcntl
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from localnet.errors import ScriptError
from localnet.network import is_port_free
from localnet.waiting import wait_until

POLICY = Path("/usr/sbin/policy-rc.d")
"""Debian runs this script to decide whether a package may start its service."""
STOP_S = 30.0
LOCK_S = 300
"""How long apt-get waits for another apt-get to release the lock."""


def servers_root(folder: Path | None) -> Path:
    """Return the parent directory of all servers' data. For root it is outside the checkout,
    because the servers run as users who cannot access the checkout.
    """
    if folder is not None:
        return folder.resolve()
    if os.getuid() == 0:
        return Path("/var/lib/tallystick-services")
    return Path(__file__).resolve().parents[2] / "run" / "services"


@dataclass(frozen=True, slots=True)
class ServerDirectory:
    """One server's directory, and the processes started from it."""

    folder: Path

    def create(self, user: str = "") -> Path:
        """Create the directory, accessible only to the user that the server runs as, and return its
        path.
        """
        self.folder.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
        self.folder.mkdir(exist_ok=True, mode=0o700)
        if user and os.getuid() == 0:
            shutil.chown(self.folder, user)
        return self.folder

    def start(
        self, name: str, command: Sequence[str], user: str = "", env: dict[str, str] | None = None
    ) -> int:
        """Start a detached process and return its id. The id is saved in `NAME.pid`, and the output
        goes to `NAME.log`.
        """
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                # If started as a shell background job, the process would inherit an ignored SIGINT
                # and could not be stopped with it.
                ["env", "--default-signal=INT", *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                start_new_session=True,
                env=None if env is None else {**os.environ, **env},
                **subprocess_user_args(user),
            )
        (self.folder / f"{name}.pid").write_text(f"{process.pid} {_read_start_time(process.pid)}")
        return process.pid

    def choose_port(
        self, requested_port: int, default_port: int, count: int = 1, is_permanent: bool = False
    ) -> int:
        """Choose the server's first port and record it for the next start.

        The port is `requested_port` if given, else the previous port, else `default_port`. With
        `is_permanent`, the port is stored in the server's data and cannot change.
        """
        previous_port = self.read_port()
        port = requested_port or previous_port or default_port
        if previous_port and port != previous_port and (is_permanent or self.is_running()):
            advice = (
                "use --anew to recreate it, which deletes its data"
                if is_permanent
                else "stop it first"
            )
            raise ScriptError(
                f"{self.folder.name} is already configured for port {previous_port}; {advice}"
            )
        ports = range(port, port + count)
        if not self.is_running():
            with contextlib.suppress(ScriptError):  # a killed server holds its ports briefly
                wait_until(lambda: all(map(is_port_free, ports)), "", 5.0)
            if busy_ports := [candidate for candidate in ports if not is_port_free(candidate)]:
                raise ScriptError(f"port {busy_ports[0]} is in use; choose another with --port")
        (self.folder / "port").write_text(str(port))
        return port

    def read_port(self) -> int:
        """Return the first port that the server last used, or 0 if it has never run."""
        port_file = self.folder / "port"
        return int(port_file.read_text()) if port_file.exists() else 0

    def iter_processes(self) -> Iterator[tuple[str, int]]:
        """Yield (name, process id) for each process started from this directory that is still
        running.
        """
        for path in sorted(self.folder.glob("*.pid"), reverse=True) if self.folder.is_dir() else ():
            pid, start_time = path.read_text().split()
            if _read_start_time(int(pid)) == start_time:
                yield path.stem, int(pid)

    def is_running(self) -> bool:
        return any(True for _ in self.iter_processes())

    def require_running(self, name: str) -> None:
        """Raise `ScriptError` with the end of the server's log if it has exited."""
        if not self.is_running():
            log = (self.folder / f"{name.lower()}.log").read_text(errors="replace")
            raise ScriptError(f"{name} exited unexpectedly: {log.strip()[-500:]}")

    def stop(self, stop_signal: signal.Signals = signal.SIGINT) -> bool:
        """Stop the processes in reverse order of their names. Return False if none was running.

        SIGKILL is sent to the whole process group, because nothing else would stop the children.
        """
        running_processes = list(self.iter_processes())
        for name, pid in running_processes:
            (os.killpg if stop_signal == signal.SIGKILL else os.kill)(pid, stop_signal)
            wait_until(partial(_has_exited, pid), f"{name} did not exit", STOP_S)
            (self.folder / f"{name}.pid").unlink()
        return bool(running_processes)

    def remove(self) -> None:
        """Stop the server and delete all of its data."""
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)


def is_listening(port: int) -> bool:
    """Return whether a loopback port accepts connections."""
    with socket.socket() as probe:
        probe.settimeout(1.0)
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _has_exited(pid: int) -> bool:
    return not _read_start_time(pid)


def _read_start_time(pid: int) -> str:
    """Return a process's start time, or an empty string if it is not running. The start time guards
    against reuse of the process id.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return ""
    fields = stat.rpartition(")")[2].split()
    return "" if fields[0] == "Z" else fields[19]


def create_system_user(name: str) -> None:
    """Create a system user for a server, if running as root and the user does not exist."""
    if os.getuid() != 0:
        return
    try:
        pwd.getpwnam(name)
    except KeyError:
        command = [
            "useradd",
            "--system",
            "--user-group",
            "--no-create-home",
            "--shell",
            "/usr/sbin/nologin",
            name,
        ]
        run_program(f"could not create user {name}", command)


def run_program(failure: str, command: Sequence[str | Path], user: str = "", **options: Any) -> str:
    """Run a program to completion as `user`, and return its standard output.

    `options` go to `subprocess.run`. If the program fails, raise `ScriptError` with `failure` and
    the end of its output.
    """
    options |= subprocess_user_args(user)
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if result.returncode:
        raise ScriptError(f"{failure}: {(result.stdout + result.stderr).strip()[-800:]}")
    return str(result.stdout)


def subprocess_user_args(user: str) -> dict[str, Any]:
    """Return the `subprocess` arguments for running as `user`. They are empty unless running as
    root.
    """
    if not user or os.getuid() != 0:
        return {}
    entry = pwd.getpwnam(user)
    return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": []}


def install_packages(*packages: str) -> None:
    """Install Debian packages without starting their services."""
    if os.getuid() != 0 or shutil.which("apt-get") is None:
        raise ScriptError(
            "required packages are missing; on Debian, run: sudo apt-get install "
            f"{' '.join(packages)}"
        )
    print(f"services: apt-get install {' '.join(packages)}", file=sys.stderr)
    with lock_folder(POLICY.parent), _prevent_service_start():
        for args in (["install"], ["update"], ["install"]):
            result = subprocess.run(
                [
                    "apt-get",
                    *args,
                    "-y",
                    "-q",
                    "-o",
                    f"DPkg::Lock::Timeout={LOCK_S}",
                    *(packages if args == ["install"] else ()),
                ],
                env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
                capture_output=True,
                text=True,
                check=False,
            )
            if args == ["install"] and result.returncode == 0:
                return
    raise ScriptError(
        f"apt-get could not install {' '.join(packages)}: {result.stderr.strip()[-500:]}"
    )


@contextlib.contextmanager
def lock_folder(folder: Path) -> Iterator[None]:
    """Wait for other processes that install something in the folder, and then exclude them."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _prevent_service_start() -> Iterator[None]:
    if POLICY.exists():
        yield
        return
    POLICY.write_text("#!/bin/sh\nexit 101\n")
    POLICY.chmod(0o755)
    try:
        yield
    finally:
        POLICY.unlink()
