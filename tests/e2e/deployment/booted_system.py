"""Boots a Debian system in a folder with systemd-nspawn. Its only network is its own loopback."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tests.e2e.deployment.confinement import run_confined
from tests.e2e.deployment.debian_root import require_programs

DEADLINE_S = 5 * TIMEOUT_S
EXIT_REBOOT = 133
NSPAWN = (
    *("sh", "-c", 'mount -t tmpfs tmpfs /run && exec "$@"', "-", "systemd-nspawn"),
    *("--machine=bank", "--register=no", "--keep-unit", "--private-network", "--link-journal=no"),
    *("--resolv-conf=off", "--timezone=off", "--console=passive"),
    *("--drop-capability=CAP_SYS_RESOURCE", "--rlimit=RLIMIT_NOFILE=16384"),
)
ENVIRONMENT = "HOME=/root", "LANG=C.UTF-8", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"


class BootedSystem:
    """A running system. `root` is its root folder on this machine."""

    def __init__(self, root: Path, options: tuple[str, ...], stack: ExitStack) -> None:
        self.root, self._log, self._stack = root, root / "var/log/nspawn.log", stack
        self._command = [*NSPAWN, f"--directory={root}", *options]
        with run_confined([*self._command, "/bin/true"], self._log) as probe:
            if probe.wait(DEADLINE_S):
                pytest.skip(f"systemd-nspawn does not work here: {self._log.read_text()}")

    def boot(self) -> None:
        self._process = self._stack.enter_context(
            run_confined([*self._command, "--boot"], self._log)
        )
        wait_until(self._find_init, "systemd did not start", DEADLINE_S)
        self.wait_for("systemctl is-active multi-user.target")

    def reboot(self) -> None:
        self.call("systemctl reboot")  # the shutdown may kill the command
        assert self._process.wait(DEADLINE_S) == EXIT_REBOOT
        self._stack.close()
        self.boot()

    def _find_init(self) -> str | None:
        """Return the id of the container's systemd, which has the container's root folder."""
        assert self._process.poll() is None, self._log.read_text()
        pids = [str(self._process.pid)]
        for pid in pids:
            with suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                    assert self.root.samefile(f"/proc/{pid}/root")
                    return pid
                pids += Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return None

    def call(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script as root in /root. The result's `stdout` includes its errors."""
        namespaces = "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wd"
        enter = "nsenter", f"--target={self._find_init()}", *namespaces, "env", "-i", *ENVIRONMENT
        return subprocess.run(
            [*enter, "timeout", str(DEADLINE_S), "bash", "-euc", f"cd\n{script}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )

    def run(self, script: str, code: int = 0) -> str:
        result = self.call(script)
        assert result.returncode == code, self._describe(script, result)
        return result.stdout.strip()

    def wait_for(self, script: str) -> str:
        """Repeat a script until it succeeds, and return its output."""

        def try_script() -> subprocess.CompletedProcess[str] | None:
            result = self.call(script)
            return None if result.returncode else result

        result = wait_until(
            try_script,
            lambda: self._describe(script, self.call(script)),
            DEADLINE_S / 2,
            interval_s=0.5,
        )
        return result.stdout.strip()

    def _describe(self, script: str, result: subprocess.CompletedProcess[str]) -> str:
        return f"{script}\n{result.stdout}\n{self.call('journalctl --lines=40').stdout}"


@contextmanager
def boot_system(root: Path, *nspawn_options: str) -> Iterator[BootedSystem]:
    """Boot the system in `root`, and kill it afterwards. Skip the test if that is not allowed."""
    require_programs(**{"systemd-nspawn": "systemd-container"})
    with ExitStack() as stack:
        system = BootedSystem(
            root, (*nspawn_options, "--bind-ro=/dev/null:/etc/resolv.conf"), stack
        )
        system.boot()
        yield system
