"""Runs a network of real processes on this machine, for the demos, benchmarks and end-to-end tests.

This module starts the nodes in a network directory. It signals only processes that it started, or
that an earlier run listed in the directory's `pids` file and that still run from that directory.
The node itself is in `tallystick.node`, and its client is in `tallystick.wallet`.
"""

import http.client
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mode
from tempfile import TemporaryFile
from typing import Any, Self
from urllib.parse import urlsplit

from localnet.errors import ScriptError
from localnet.process_usage import read_cpu_s, read_memory_mb
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context

OBSERVER = "regulator"
BOOKS = "books"
REPLICA_LOG = "node.log"
FIRST_PORT = "TALLYSTICK_FIRST_PORT"
"""The environment variable that sets the port at which `find_free_ports` starts searching."""
COMMAND_TIMEOUT_S = 15 * TIMEOUT_S
KILL_AFTER_S = 20.0
"""How long a process may drain when its whole network stops. Nothing fails if it is killed."""


@dataclass(slots=True)
class ChildProcess:
    """A child process and its log file."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path

    @classmethod
    def start(
        cls,
        name: str,
        command: Sequence[str],
        log: Path,
        *,
        cwd: Path | None = None,
        detached: bool = False,
        announces: bool = False,
        variables: Mapping[str, str] | None = None,
    ) -> Self:
        """Start `command` and append its output to `log`.

        A `detached` process keeps running after this one exits. With `announces`, standard output
        goes to a pipe for `wait_for_announcement` instead of the log. `variables` are added to the
        environment.
        """
        with log.open("ab") as output:
            process = subprocess.Popen(
                command,
                cwd=cwd,
                env={**os.environ, **variables} if variables else None,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE if announces else output,
                stderr=output,
                start_new_session=detached,
            )
        return cls(name, process, log)

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_for_announcement(self) -> None:
        """Wait for the first line of standard output, which a server prints once it is
        listening.
        """
        if self.process.stdout is None or not self.process.stdout.readline():
            raise ScriptError(f"{self.name} did not start:\n{tail_log(self.log)}")

    def wait_ready(
        self,
        probe: Callable[[], tuple[int, bytes]],
        timeout_s: float = TIMEOUT_S,
        interval_s: float | None = None,
    ) -> None:
        """Poll until `probe`, which returns an HTTP status and body, returns status 200. Raise
        `ScriptError` with the tail of the log if the process exits or times out.
        """
        last_body = b"no response"

        def is_ready() -> bool:
            nonlocal last_body
            if not self.is_running:
                raise ScriptError(
                    f"{self.name} exited with status {self.process.returncode}:\n{tail_log(self.log)}"
                )
            code, last_body = probe()
            return code == 200

        def describe_problem() -> str:
            response = last_body.decode(errors="replace")[:300]
            return f"{self.name} is not ready ({response}):\n{tail_log(self.log)}"

        wait_until(is_ready, describe_problem, timeout_s, ignoring=OSError, interval_s=interval_s)

    def stop(self, number: signal.Signals = signal.SIGTERM, timeout_s: float = TIMEOUT_S) -> int:
        """Send a signal unless the process has exited, and return its exit status. Raise
        `subprocess.TimeoutExpired` if it does not exit in time.
        """
        self.process.send_signal(number)
        return self.process.wait(timeout_s)

    def cpu_s(self) -> float:
        """Return the CPU seconds so far, including those of the process's children."""
        return read_cpu_s(self.pid)

    def memory_mb(self, kind: str = "RssAnon") -> int:
        """Return the process's memory use in MB. See `read_memory_mb`."""
        return read_memory_mb(self.pid, kind)


@dataclass(slots=True)
class LocalNetwork:
    """A network directory created by `tallystick network init`, and its running nodes."""

    folder: Path
    keep: bool = False
    """Whether the child processes keep running after this process exits."""
    running: dict[str, ChildProcess] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    """Further environment variables of the child processes."""

    @classmethod
    def init(
        cls,
        folder: Path,
        members: int = 4,
        base_port: int = 0,
        keep: bool = False,
        engine: str = "pbft",
        window_s: int = 60,
        validity_s: int = 86_400,
        vote_key: str = "",
        options: Sequence[str] = (),
    ) -> "LocalNetwork":
        """Create a network at the newest protocol level in `folder`, which must not exist yet. See
        `network init` for the other arguments, and for further `options`.
        """
        port = base_port or find_free_ports(2 * members + 4)
        settings = {
            "members": members,
            "base-port": port,
            "engine": engine,
            "window": window_s,
            "validity": validity_s,
            "vote-key": vote_key,
        }
        flags = [f"--{name}={value}" for name, value in settings.items() if value]
        run_tallystick(folder.parent, "network", "init", str(folder), *flags, *options)
        return cls(folder, keep)

    @classmethod
    def init_at_genesis(cls, folder: Path, members: int = 4, **settings: Any) -> "LocalNetwork":
        """Create a network whose nodes have never run, so that it has no data and is at protocol
        level 1 until `start_all` raises it. `settings` are further fields of `NetworkPlan`.
        """
        from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

        defaults: dict[str, Any] = {"banks": members, "base_port": find_free_ports(2 * members + 4)}
        create_network(NetworkPlan(folder, members, **defaults | settings), unix_ms())
        return cls(folder)

    @property
    def document(self) -> dict[str, Any]:
        """The parsed contents of network.json."""
        return dict(json.loads((self.folder / "network.json").read_text()))

    @property
    def members(self) -> list[str]:
        return sorted(path.name for path in (self.folder / "nodes").iterdir())

    @property
    def pids(self) -> dict[str, int]:
        """The id of each running process, by name."""
        return {name: child.pid for name, child in self.running.items()}

    @property
    def bank_ids(self) -> dict[str, int]:
        """The participant ids, by name."""
        return {bank["name"]: bank["id"] for bank in self.document["participants"]}

    @property
    def root_accounts(self) -> dict[str, str]:
        """The participants' root accounts in hex, by name."""
        return {bank["name"]: bank["root_account"] for bank in self.document["participants"]}

    def list_replicas(self) -> list[str]:
        """Return the names of the running nodes and books services."""
        return [
            name
            for name, child in list(self.running.items())
            if child.is_running and child.log.name == REPLICA_LOG
        ]

    def node_folder(self, name: str) -> Path:
        if name == BOOKS:
            return self.folder / BOOKS
        if name.endswith(f"-{BOOKS}"):  # a bank's feed books on a confidential network
            return self.folder / "bank-books" / name.removesuffix(f"-{BOOKS}")
        return self.folder / ("observers" if name == OBSERVER else "nodes") / name

    def get_books_name(self, bank: str) -> str:
        """Return the name of the books service that a bank uses."""
        name = f"{bank}-{BOOKS}"
        return name if self.node_folder(name).is_dir() else BOOKS

    def get_endpoint(self, name: str) -> tuple[str, Path]:
        """Return the URL of a node's API and the path of its TLS certificate."""
        certificate = self.node_folder(name) / "keys" / "tls.crt"
        return str(self.entry(name)["url"]), certificate

    def entry(self, name: str) -> dict[str, Any]:
        """Return the network.json entry for a validator, the observer or the books service."""
        document = self.document
        books = *document.get("books", ()), *document.get("book_shards", ())
        for entry in [*document["endpoints"], *document["observers"], *books]:
            if entry["name"] == name:
                return dict(entry)
        raise ScriptError(f"{self.folder}/network.json has no node named {name}")

    def token(self, principal: str) -> str:
        return (self.folder / "tokens" / f"{principal}.jwt").read_text().strip()

    def disable_encryption(self) -> None:
        """Disable encryption at rest, so that its cost can be measured. Call this after
        `init_at_genesis`, before the first start.
        """
        for name in [*self.members, OBSERVER]:
            config = self.node_folder(name) / "node.toml"
            lines = config.read_text().replace("[storage]\n", "").splitlines(keepends=True)
            config.write_text(
                "".join(line for line in lines if not line.startswith('key = "file:keys/storage'))
            )

    def enable_pruning(self) -> None:
        """Configure the validators to archive blocks as early as possible, in their own
        directories. Call this before the first start.
        """
        for name in self.members:
            config = self.node_folder(name) / "node.toml"
            settings = '[storage]\narchive = "archive"\nkeep_days = 0\n'
            config.write_text(config.read_text().replace("[storage]\n", settings))

    def start(self, name: str, *options: str) -> ChildProcess:
        """Start a node or the books service. Its output goes to node.log in its directory."""
        config = self.node_folder(name) / ("books.toml" if name == BOOKS else "node.toml")
        command = [*self.command(name), "run", "--config", str(config), *options]
        return self.launch(name, command, self.node_folder(name) / REPLICA_LOG)

    def launch(
        self,
        name: str,
        command: Sequence[str],
        log: Path,
        *,
        cwd: Path | None = None,
        announces: bool = False,
    ) -> ChildProcess:
        """Start any command as a process that stops with the network. See `ChildProcess.start`."""
        self.running[name] = ChildProcess.start(
            name,
            command,
            log,
            cwd=cwd,
            detached=self.keep,
            announces=announces,
            variables=self.variables,
        )
        self.write_pids()
        return self.running[name]

    def command(self, name: str) -> list[str]:
        """Return the command that runs a node or the books service, without options."""
        role = {OBSERVER: "observer", BOOKS: "books"}.get(name)
        return tallystick_command(role) if role else [sys.executable, "-m", "tallystick.node"]

    def start_all(
        self, observer: bool = True, timeout_s: float = TIMEOUT_S, level: int = NEWEST
    ) -> None:
        """Start every validator and, optionally, the observer, wait until all are ready, and
        upgrade the network to protocol level `level` if it is below that.
        """
        names = [*self.members, OBSERVER] if observer else self.members
        for name in names:
            self.start(name)
        for name in names:
            self.wait_ready(name, timeout_s)
        self.raise_level(level)

    def raise_level(self, level: int = NEWEST) -> None:
        """Upgrade the running network as its governor, unless it has reached protocol level
        `level`.
        """
        targets = [str(number) for number in range(max(self._fetch_levels()) + 1, level + 1)]
        if targets and level == NEWEST:
            targets = ["--latest"]
        for target in targets:
            run_tallystick(self.folder, "network", "level", "raise", target, "--as", "central-bank")
        self.wait_for_level(level)

    def wait_for_level(self, level: int) -> None:
        """Wait until every running validator is at protocol level `level` or higher. A validator
        that lags would refuse the new level's transactions.
        """
        wait_until(
            lambda: min(self._fetch_levels()) >= level,
            f"not all validators reached protocol level {level}",
        )

    def wait_for_books(self) -> None:
        """Wait until the books service has indexed every block that is final now."""
        height = max(status["height"] for status in self.fetch_statuses())
        self.wait_ready(BOOKS)
        wait_until(
            lambda: self.status(BOOKS)["height"] >= height,
            f"the books service did not reach block {height}",
        )

    def _fetch_levels(self) -> list[int]:
        return [int(status["level"]) for status in self.fetch_statuses()]

    def fetch_statuses(self) -> list[dict[str, Any]]:
        """Return the status of each running validator, waiting up to `TIMEOUT_S` for each."""
        return [self.status(name) for name in self.members if name in self.running]

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL to simulate a power failure."""
        self.signal(name, signal.SIGKILL)

    def signal(self, name: str, number: signal.Signals, timeout_s: float = TIMEOUT_S) -> int:
        """Send a signal to a child process, wait for it to exit, and return its exit status."""
        self.running[name].process.send_signal(number)
        return self._wait_for_exit(name, timeout_s)

    def _wait_for_exit(self, name: str, timeout_s: float) -> int:
        """Wait for a process to exit, killing it on timeout, and return its exit status."""
        child = self.running.pop(name)
        try:
            status = child.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            child.process.kill()
            status = child.process.wait(timeout_s)
        self.write_pids()
        return status

    def stop(self) -> None:
        """Send SIGTERM to all processes and wait for them to exit. Each is signalled only once,
        because a second SIGTERM kills a node.
        """
        for child in self.running.values():
            if child.is_running:
                child.process.terminate()
        for name in list(self.running):
            self._wait_for_exit(name, KILL_AFTER_S)

    def write_pids(self) -> None:
        pids = "".join(f"{child.pid}\n" for child in self.running.values())
        (self.folder / "pids").write_text(pids)

    def get(self, name: str, path: str, timeout_s: float = TIMEOUT_S) -> tuple[int, bytes]:
        """GET `path` with the regulator's token, and return the status and body. Raise `OSError` if
        the node is unreachable.
        """
        return self.create_client(name, timeout_s).request("GET", path)

    def create_client(self, name: str, timeout_s: float = TIMEOUT_S) -> HttpsClient:
        """Return a client of a node or the books service, with the regulator's token."""
        url, certificate = self.get_endpoint(name)
        parts, context = urlsplit(url), pinned_tls_context(certificate)
        host, port = parts.hostname or "", parts.port or 443
        return HttpsClient(host, port, context, timeout_s, self.token(OBSERVER))

    def status(self, name: str, timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
        """Return a node's `/v1/status`. Raise `ScriptError` with the response body if the request
        fails.
        """
        code, body = self.get(name, "/v1/status", timeout_s)
        if code != 200:
            raise ScriptError(
                f"{name} returned HTTP {code} for /v1/status: {body[:300].decode(errors='replace')}"
            )
        return dict(json.loads(body))

    def fetch_metrics(self, name: str) -> dict[str, float]:
        """Return every sample from `/metrics`, keyed by its full name including labels."""
        _, body = self.get(name, "/metrics")
        lines = [line for line in body.decode().splitlines() if line and not line.startswith("#")]
        return {key: float(value) for key, _, value in (line.rpartition(" ") for line in lines)}

    def wait_ready(self, name: str, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until `/readyz` succeeds. Raise `ScriptError` with the tail of the log if the
        process exits or times out.
        """
        self.running[name].wait_ready(lambda: self.get(name, "/readyz", timeout_s), timeout_s)

    def find_leader(self) -> str:
        """Return the name of the current leader, according to most running validators."""

        def fetch_name() -> str:
            statuses = self.fetch_statuses()
            names = {entry["id"]: str(entry["name"]) for entry in statuses[0]["members"]}
            return names.get(mode(status["leader"] for status in statuses), "")

        return wait_until(fetch_name, "the validators have no leader")

    def cpu_s(self, name: str) -> float:
        """Return the CPU seconds that a process has used so far."""
        return self.running[name].cpu_s()

    def memory_mb(self, name: str, kind: str = "RssAnon") -> int:
        """Return a process's memory use in MB. See `ChildProcess.memory_mb`."""
        return self.running[name].memory_mb(kind)

    def wait_for_same_state(
        self, names: Iterable[str], timeout_s: float = TIMEOUT_S
    ) -> dict[str, str]:
        """Wait until all nodes in `names` have the same state root. Return the hex roots by node
        name.
        """
        return wait_for_same_state(dict.fromkeys(names, self), timeout_s)


def wait_for_same_state(nodes: Mapping[str, LocalNetwork], timeout_s: float) -> dict[str, str]:
    """Wait until the named nodes, each reached through its network, have the same state root."""

    def fetch_equal_roots() -> dict[str, str]:
        with suppress(OSError):
            roots = {name: network.status(name)["state_root"] for name, network in nodes.items()}
            if len(set(roots.values())) == 1:
                return roots
        return {}

    return wait_until(fetch_equal_roots, f"{', '.join(nodes)} have different states", timeout_s)


def tallystick_command(*arguments: str) -> list[str]:
    """Return the command line that runs `tallystick` with the current interpreter."""
    return [sys.executable, "-m", "tallystick", *arguments]


def run_tallystick(
    folder: Path,
    *args: str,
    exit_codes: Container[int] = (0,),
    program: Sequence[str] = (),
    variables: Mapping[str, str] | None = None,
    password: str = "",
) -> subprocess.CompletedProcess[str]:
    """Run a command in `folder`. Raise `ScriptError` with its output if it exits with another code
    than `exit_codes`. `program` selects another release's `tallystick`, and `variables` are added
    to the environment. A `password` is passed in a file that has no name.
    """
    with TemporaryFile("w") as password_file:
        print(password, file=password_file, flush=True)
        password_option = ["--password-file", "/dev/stdin"] if password else []
        result = subprocess.run(
            [*(program or tallystick_command()), *args, *password_option],
            cwd=folder,
            env={**os.environ, **variables} if variables else None,
            stdin=password_file if password else subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_TIMEOUT_S,
        )
    if result.returncode not in exit_codes:
        raise ScriptError(
            f"`tallystick {shlex.join(args)}` in {folder} exited with status {result.returncode}:\n"
            f"{result.stdout}{result.stderr}"
        )
    return result


def query_tallystick(folder: Path, *args: str, exit_codes: Container[int] = (0,)) -> dict[str, Any]:
    """Like `run_tallystick`, but add `--json` and return the parsed output."""
    result = run_tallystick(folder, *args, "--json", exit_codes=exit_codes)
    if not result.stdout:
        raise ScriptError(f"`tallystick {shlex.join(args)}` printed no JSON:\n{result.stderr}")
    return dict(json.loads(result.stdout))


def get_first_port() -> int:
    """Return the first of the 2,000 ports that this process's networks and servers use.

    A port looks free until its server has started, so concurrent processes need separate ranges.
    TALLYSTICK_FIRST_PORT sets the range. Otherwise it starts at 7600, and each pytest worker has
    its own, away from the default ports and from port 10080, which browsers refuse.
    """
    if FIRST_PORT in os.environ:
        return int(os.environ[FIRST_PORT])
    worker = os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw")
    return 10_100 + 2_000 * int(worker) if worker else 7_600


def find_free_ports(count: int, first: int = 0) -> int:
    """Return the first of `count` consecutive free ports, at or above `first` and below the
    ephemeral range.

    If `first` is 0, the search starts at `get_first_port()`.
    """
    first = first or get_first_port()
    for base in range(first, 30_000, 100):
        if all(is_port_free(base + offset) for offset in range(count)):
            return base
    raise ScriptError(f"not enough consecutive free ports between {first} and 30000")


def is_port_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def http_get(port: int, path: str, timeout_s: float = TIMEOUT_S) -> tuple[int, bytes]:
    """Send a GET request without TLS to a loopback port, and return the status and the body."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()
    except http.client.HTTPException as error:
        raise ConnectionError(str(error)) from error
    finally:
        connection.close()


def stop_leftover_processes(folder: Path, timeout_s: float = TIMEOUT_S) -> None:
    """Stop the processes that an earlier run left in `folder`. Only processes whose command line
    contains `folder` are signalled.
    """
    pids_path = folder / "pids"
    if not pids_path.is_file():
        return
    recorded_pids = [int(line) for line in pids_path.read_text().split() if line.isdecimal()]
    matching_pids = [pid for pid in recorded_pids if str(folder) in read_command_line(pid)]
    for pid in matching_pids:
        os.kill(pid, signal.SIGTERM)
    wait_until(
        lambda: not any(str(folder) in read_command_line(pid) for pid in matching_pids),
        f"the processes in {pids_path} are still running",
        timeout_s,
    )
    pids_path.unlink()


def read_command_line(pid: int) -> str:
    try:
        return (
            Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        )
    except OSError:
        return ""


def tail_log(path: Path, lines: int = 15) -> str:
    return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])
