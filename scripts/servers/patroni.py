"""Runs highly available PostgreSQL for the books service: three servers under Patroni, with etcd
for leader election.

Each server and its Patroni simulate one machine, and `crash` kills all of a machine's processes,
like a power failure. This module configures Patroni and etcd, restricts access to them, and starts
and locates the servers. The database and its users are defined in `servers.postgres`.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from functools import partial
from pathlib import Path
from typing import Final

from localnet.network import ScriptError, wait_until
from servers import postgres
from servers.patroni_settings import SPACE, MachineLayout, Secrets, settings_of
from servers.postgres import USER, Cluster
from servers.server_folder import ServerDirectory, install

MACHINES: Final = ("machine1", "machine2", "machine3")
PORT: Final = 7720
PORTS: Final = 8
"""The number of ports from `PORT`: three for PostgreSQL, three for Patroni and two for etcd."""
STORE: Final = "etcd"
START_S: Final = 120.0
"""Startup timeout for the three servers, two of which are copied from the first."""
STOP_S: Final = 10.0
"""How long Patroni may take to shut down cleanly."""
PACKAGES: Final = {
    "postgresql": "/usr/lib/postgresql",
    "patroni": "/usr/bin/patroni",
    "etcd-server": "/usr/bin/etcd",
    "etcd-client": "/usr/bin/etcdctl",
}
"""The required Debian packages, each with a file that shows whether it is installed."""


@dataclass(frozen=True, slots=True)
class PatroniCluster:
    """A cluster of three PostgreSQL servers under Patroni."""

    kept: ServerDirectory
    port: int
    """The port of the first server."""

    def servers(self) -> tuple[Cluster, ...]:
        return tuple(Cluster(self.kept, name, self.port + at) for at, name in enumerate(MACHINES))

    def url(self, user: str, session: str) -> str:
        """Return a PostgreSQL connection URL for all three servers. `session` is the
        `target_session_attrs` value, such as `read-write` or `prefer-standby`.
        """
        hosts = ",".join(f"127.0.0.1:{server.port}" for server in self.servers())
        passwords = self.kept.folder / "pgpass"
        return (
            f"postgresql://{user}@{hosts}/books?target_session_attrs={session}&passfile={passwords}"
        )

    def roles(self) -> dict[str, str]:
        """Return the role that each running machine reports: `primary`, `confirms` (the synchronous
        standby) or `replica`.
        """
        found = {}
        for at, name in enumerate(MACHINES):
            url = f"http://127.0.0.1:{self.port + 3 + at}/patroni"
            with suppress(OSError, ValueError), urllib.request.urlopen(url, timeout=2) as answer:
                said = json.load(answer)
                if said["state"] == "running":
                    replica = "confirms" if said.get("sync_standby") else "replica"
                    found[name] = replica if said["role"] == "replica" else "primary"
        return found

    def primary(self) -> str:
        """Return the name of the primary machine, or an empty string if there is none."""
        return next((name for name, role in self.roles().items() if role == "primary"), "")

    def whole(self) -> bool:
        """Return whether all three servers are running and one of them is a synchronous standby."""
        return sorted(self.roles().values()) == ["confirms", "primary", "replica"]


def start(kept: ServerDirectory, port: int = 0, _network: Path | None = None) -> list[str]:
    """Start all three servers. Return the settings for books.toml and connection instructions for
    analysts.

    `port` is the first of eight ports; 0 reuses the previous ones.
    """
    if missing := [name for name, file in PACKAGES.items() if not Path(file).exists()]:
        install(*missing)
    if (kept.folder / "primary").exists():
        raise ScriptError(
            f"{kept.folder} contains a PostgreSQL setup without failover; use --anew to "
            "replace it, which deletes its data"
        )
    folder = kept.make(USER)
    port = kept.choose_port(port, PORT, PORTS, lasting=True)
    trio = PatroniCluster(kept, port)
    secret = _secrets(folder / "secrets.json")
    _start_store(trio, secret)
    for at, name in enumerate(MACHINES):
        if name not in dict(kept.processes()):
            place = MachineLayout(
                name, folder, postgres.programs(), port + at, port + 3 + at, port + 6
            )
            file = _write(folder / f"{name}.json", json.dumps(settings_of(place, secret), indent=1))
            kept.start(name, [PACKAGES["patroni"], str(file)], USER)
    wait_until(
        trio.primary, f"no PostgreSQL server became primary; see {folder}/machine1.log", START_S
    )
    passwords = folder / "pgpass"
    if not passwords.exists():
        primary = next(each for each in trio.servers() if each.name == trio.primary())
        postgres.make_users(primary, passwords)
    wait_until(
        trio.whole,
        f"not all three PostgreSQL servers are running; see {folder}/machine*.log",
        START_S,
    )
    command = f"./scripts/services{{}} postgres{{}} --folder {kept.folder.parent}"
    return [
        (
            f"Three PostgreSQL servers are running under Patroni, with {trio.primary()} as the "
            "primary. Add to books.toml:"
        ),
        f'  database = "{trio.url("tallystick", "read-write")}"',
        f'  replica = "{trio.url("tallystick", "prefer-standby")}"',
        "To connect as a read-only analyst:",
        f'  psql "{trio.url("analyst", "prefer-standby")}"',
        "To show each server's role:",
        f"  patronictl -c {folder}/machine1.json list",
        "To simulate a power failure on the primary and then restart it:",
        f"  {command.format('', ' --crash primary')}",
        f"  {command.format('', ' --ha')}",
        f"To stop all servers: {command.format(' stop', '')}",
    ]


def _start_store(trio: PatroniCluster, secret: Secrets) -> None:
    """Start etcd and require a password for all reads and writes."""
    kept, own = trio.kept, f"http://127.0.0.1:{trio.port + 6}"
    others = f"http://127.0.0.1:{trio.port + 7}"
    if STORE not in dict(kept.processes()):
        kept.start(
            STORE,
            [
                PACKAGES["etcd-server"], "--name", STORE, "--data-dir", str(kept.folder / STORE),
                "--listen-client-urls", own, "--advertise-client-urls", own,
                "--listen-peer-urls", others, "--initial-advertise-peer-urls", others,
                "--initial-cluster", f"{STORE}={others}", "--logger", "zap", "--log-level", "warn",
                "--auto-compaction-retention", "1h",
            ],
            USER,
        )  # fmt: skip

    def answers() -> bool:
        url = f"http://127.0.0.1:{trio.port + 6}/health"
        with suppress(OSError), urllib.request.urlopen(url, timeout=2) as answer:
            return bool(answer.status == 200)
        return False

    wait_until(answers, f"etcd is not responding; see {kept.folder}/{STORE}.log")
    closed = kept.folder / "etcd-closed"
    if closed.exists():
        return
    control = partial(_control, own)
    for user, password in (("root", secret.root), ("patroni", secret.store)):
        control("user", "add", user, "--interactive=false", said=password)
    control("role", "add", "patroni")
    control("role", "grant-permission", "patroni", "readwrite", SPACE, "--prefix=true")
    control("user", "grant-role", "root", "root")
    control("user", "grant-role", "patroni", "patroni")
    control("auth", "enable")
    closed.touch()


def _control(address: str, *words: str, said: str = "") -> str:
    """Run `etcdctl` against `address` and return its output. Raise `ScriptError` if it fails."""
    run = subprocess.run(
        [PACKAGES["etcd-client"], "--endpoints", address, *words],
        input=said,
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "ETCDCTL_API": "3"},
    )
    if run.returncode:
        raise ScriptError(f"etcdctl {' '.join(words[:2])} failed: {run.stderr.strip()[-500:]}")
    return run.stdout


def _secrets(file: Path) -> Secrets:
    """Load the passwords from `file`, generating them on first use."""
    if file.exists():
        return Secrets(**json.loads(file.read_text()))
    made = Secrets(*(secrets.token_hex(16) for _ in fields(Secrets)))
    _write(file, json.dumps(asdict(made)))
    return made


def _write(file: Path, content: str) -> Path:
    """Write a file that only the servers' user can read."""
    file.touch(0o600)
    file.write_text(content)
    if os.getuid() == 0:
        shutil.chown(file, USER)
    return file


def crash(
    which: str, kept: ServerDirectory, _port: int = 0, _network: Path | None = None
) -> list[str]:
    """Kill every process of one machine (`primary`, `replica` or `etcd`), and return the lines to
    print.
    """
    trio = PatroniCluster(kept, kept.choose_port(0, PORT, PORTS, lasting=True))
    roles = trio.roles()
    wanted = [name for name, role in roles.items() if (role == "primary") == (which == "primary")]
    name = STORE if which == STORE else next(iter(wanted), "")
    running = dict(kept.processes())
    if name not in running:
        raise ScriptError(f"no {which} is running; start it with ./scripts/services postgres --ha")
    # Kill Patroni first, or it would restart PostgreSQL.
    for pid in (running[name], *_postgres_pids(kept.folder / name)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return [f"Killed {name} ({which}). To restart it: ./scripts/services postgres --ha"]


def stop(kept: ServerDirectory) -> bool:
    """Stop all three machines in parallel, etcd, and any PostgreSQL whose Patroni was killed.
    Return False if nothing was running.
    """
    running = dict(kept.processes())
    patronis = [pid for name, pid in running.items() if name in MACHINES]
    for pid in patronis:
        os.kill(pid, signal.SIGTERM)
    with suppress(ScriptError):  # without etcd, Patroni takes minutes to stop
        patience_s = STOP_S if STORE in running else 0
        wait_until(lambda: all(_ended(kept, each) for each in MACHINES), "", patience_s)
    for name in (left := [name for name in MACHINES if not _ended(kept, name)]):
        if own := dict(kept.processes()).get(name):
            os.kill(own, signal.SIGKILL)
        for pid in _postgres_pids(kept.folder / name)[:1]:
            os.kill(pid, signal.SIGINT)
        wait_until(partial(_ended, kept, name), f"{name} did not exit")
    return kept.stop() or bool(patronis or left)


def _ended(kept: ServerDirectory, name: str) -> bool:
    return name not in dict(kept.processes()) and not _postgres_pids(kept.folder / name)


def _postgres_pids(data: Path) -> list[int]:
    """Return the process ids of the PostgreSQL server that uses `data`, postmaster first, or an
    empty list if it is not running.
    """
    try:
        first = int((data / "postmaster.pid").read_text().split("\n", 1)[0])
        command = Path(f"/proc/{first}/cmdline").read_bytes()
    except (OSError, ValueError):
        return []
    if os.fsencode(data) not in command.split(b"\0"):
        return []  # the process id has been reused
    return [first, *_children(first)]


def _children(pid: int) -> Iterator[int]:
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(path.read_text().rpartition(")")[2].split()[1]) == pid:
                yield int(path.parent.name)
