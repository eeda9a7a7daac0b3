"""A private PostgreSQL cluster for tests, created in a temporary directory and reachable only
through a socket there.

The `url` fixture provides an empty database of each supported kind. `server` provides the server,
which a test may stop and start. Tests that need it are skipped without Debian's binaries
(`apt-get install postgresql`).
"""

import os
import pwd
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final

import pytest

USER: Final = "postgres"
START_S: Final = 60.0
_SETTINGS: Final = """
listen_addresses = ''
unix_socket_directories = '{folder}'
shared_buffers = 64MB
max_connections = 50
fsync = off
"""


def binaries() -> Path | None:
    """Return the directory of the newest installed PostgreSQL server, or None. Debian does not put
    it on the PATH.
    """
    found = list(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    return max(found, key=lambda path: int(path.parts[4])).parent if found else None


@dataclass
class Server:
    """A PostgreSQL cluster. If the tests run as root, it runs as the user `postgres`, because the
    server refuses to run as root.
    """

    programs: Path
    folder: Path = field(default_factory=lambda: Path(mkdtemp(prefix="tallystick-postgres-")))
    databases: int = 0

    def __post_init__(self) -> None:
        self._as: dict[str, Any] = {}
        if os.getuid() == 0:
            user = pwd.getpwnam(USER)
            self._as = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
            shutil.chown(self.folder, user.pw_uid, user.pw_gid)
        data = str(self.folder / "data")
        self._run("initdb", "-D", data, "-U", USER, "-E", "UTF8", "--locale=C.UTF-8", "-A", "trust", "--no-sync")  # fmt: skip
        with (self.folder / "data" / "postgresql.conf").open("a") as file:
            file.write(_SETTINGS.format(folder=self.folder))
        self.start()

    def start(self) -> None:
        """Start the server and wait until it responds."""
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [self.programs / "postgres", "-D", self.folder / "data"],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                **self._as,
            )
        end = time.monotonic() + START_S
        asks = [self.programs / "pg_isready", "-q", "-h", self.folder]
        while subprocess.run(asks, check=False).returncode:
            if self._process.poll() is not None or time.monotonic() > end:
                raise AssertionError((self.folder / "log").read_text()[-2_000:])
            time.sleep(0.02)

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Stop the server. SIGINT closes all connections and shuts down cleanly. SIGQUIT acts like
        a power failure that leaves the disk intact.
        """
        self._process.send_signal(how)
        self._process.wait()

    def remove(self) -> None:
        self.stop(signal.SIGQUIT)
        shutil.rmtree(self.folder)

    def sql(self, statements: str, database: str = USER) -> str:
        """Run SQL statements and return psql's output, one row per line."""
        return self._run("psql", "-h", str(self.folder), "-U", USER, "-d", database, "-qAtc", statements)  # fmt: skip

    def new_database(self) -> str:
        """Create an empty database and return its URL."""
        self.databases += 1
        name = f"books_{self.databases}"
        self.sql(f"create database {name}")
        return f"postgresql://{USER}@/{name}?host={self.folder}"

    def _run(self, program: str, *words: str) -> str:
        run = subprocess.run(
            [self.programs / program, *words],
            check=False,
            capture_output=True,
            text=True,
            cwd=self.folder,
            **self._as,
        )
        if run.returncode:
            raise AssertionError(f"{program} failed: {run.stderr[-2_000:]}")
        return run.stdout.strip()


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    """Provide one PostgreSQL server for the whole session. Each test uses a separate database."""
    programs = binaries()
    if programs is None:
        pytest.skip("no PostgreSQL here: apt-get install postgresql")
    running = Server(programs)
    yield running
    running.remove()


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Provide an empty books database of each kind in turn. PostgreSQL databases are dropped
    afterwards, because hundreds would take gigabytes.
    """
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path / 'books.sqlite'}"
        return
    made: Server = request.getfixturevalue("server")
    found, number = made.new_database(), made.databases
    yield found
    made.sql(f"drop database if exists books_{number} with (force)")
