"""Starts a private Ray cluster on loopback, and runs a replay on it while killing a worker.

The cluster uses token authentication, has its own home folder and reports no usage statistics. It
is stopped through its own process group, because `ray stop` would end every Ray on the machine.
"""

import os
import re
import secrets
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from localnet.errors import ScriptError
from localnet.network import find_free_ports, tail_log, tallystick_command
from localnet.waiting import wait_until


@dataclass(frozen=True, slots=True)
class RayCluster:
    """A running cluster's address, and the environment that its clients need."""

    address: str
    environment: dict[str, str]


@contextmanager
def ray_cluster(cpus: int = 2) -> Iterator[RayCluster]:
    """Run a cluster of one machine with room for `cpus` workers."""
    # The folder holds Unix sockets, whose paths are limited to 107 bytes.
    with TemporaryDirectory(prefix="ray", dir="/tmp", ignore_cleanup_errors=True) as name:
        home = Path(name)
        port = find_free_ports(1)
        # Without this file, Ray's head queries the cloud providers' metadata addresses, even if
        # usage statistics are off.
        (home / "ray_bootstrap_config.yaml").write_text("provider:\n  type: local\n")
        environment = _build_environment(name)
        command = [
            str(Path(sys.executable).with_name("ray")),
            "start",
            "--head",
            "--block",
            "--node-ip-address=127.0.0.1",
            f"--port={port}",
            f"--num-cpus={cpus}",
            "--num-gpus=0",
            "--min-worker-port=0",
            "--max-worker-port=0",
            "--include-dashboard=false",
            "--disable-usage-stats",
            "--no-monitor",
            "--object-store-memory=100000000",
            f"--temp-dir={home / 'ray'}",
        ]
        log_path = home / "head.log"
        with log_path.open("wb") as output:
            head = subprocess.Popen(
                command,
                cwd=home,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            wait_until(
                lambda: head.poll() is not None or "runtime started" in log_path.read_text(),
                "Ray did not start",
            )
            if head.poll() is not None:
                raise ScriptError(f"Ray did not start:\n{tail_log(log_path)}")
            yield RayCluster(f"127.0.0.1:{port}", environment)
        finally:
            head.terminate()
            with suppress(subprocess.TimeoutExpired):
                head.wait(10)
            with suppress(ProcessLookupError):
                os.killpg(head.pid, signal.SIGKILL)
            head.wait()


def _build_environment(home: str) -> dict[str, str]:
    """Return the environment that keeps Ray on loopback and inside `home`."""
    environment = {key: value for key, value in os.environ.items() if "proxy" not in key.lower()}
    return environment | {
        "HOME": home,
        "TMPDIR": home,
        "RAY_AUTH_MODE": "token",
        "RAY_AUTH_TOKEN": secrets.token_hex(32),
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # on any system, this means loopback only
        "PYTHONUNBUFFERED": "1",
    }


def replay_killing_a_worker(
    arguments: Sequence[str], cluster: RayCluster | None = None
) -> tuple[int, str]:
    """Run `tallystick audit replay` on two workers, and kill the one that starts the second
    segment. Return the exit status and the output. Without a cluster, the workers are local.
    """
    ray_args = () if cluster is None else ("--ray", cluster.address)
    lines, started_count = [], 0
    with subprocess.Popen(
        tallystick_command("audit", "replay", *arguments, "--workers", "2", *ray_args),
        env=None if cluster is None else cluster.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as replay:
        for line in replay.stdout or ():
            lines.append(line)
            if match := re.search(r"started by process (\d+)", line):
                started_count += 1
                if started_count == 2:
                    os.kill(int(match[1]), signal.SIGKILL)
    return replay.returncode, "".join(lines)
