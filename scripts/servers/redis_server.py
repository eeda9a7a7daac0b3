"""Runs Redis on loopback for the books service's cache and for shared rate limits, with one
plaintext port and one TLS port.

The password is stored in a file that clients reference in their URL. Memory is limited, with LRU
eviction. Nothing is persisted, because all data can be recomputed.
"""

import secrets
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from localnet.network import ScriptError, wait_until
from servers.server_folder import ServerDirectory, as_user, install
from tallystick.network.transport.tls import make_identity

PORT = 7697
"""The default plaintext port. The next port uses TLS."""
USER = "redis"
MEMORY_MB = 64

_SETTINGS = """\
bind 127.0.0.1
protected-mode yes
port {port}
tls-port {tls_port}
tls-cert-file {folder}/tls.pem
tls-key-file {folder}/tls.key
tls-ca-cert-file {folder}/tls.pem
tls-auth-clients no
requirepass {password}
maxmemory {memory_mb}mb
maxmemory-policy allkeys-lru
save ""
appendonly no
dir {folder}
"""


@dataclass(frozen=True, slots=True)
class Server:
    """A Redis server and its directory."""

    kept: ServerDirectory
    port: int

    @property
    def url(self) -> str:
        """The URL for `cache` in books.toml, and for `limits_store` in node.toml and books.toml."""
        return f"redis://127.0.0.1:{self.port}/0?password_file={self.kept.folder}/password"

    @property
    def tls_url(self) -> str:
        return (
            f"rediss://127.0.0.1:{self.port + 1}/0?password_file={self.kept.folder}/password"
            f"&ca_file={self.kept.folder}/tls.pem"
        )

    def command(self, *words: str) -> str:
        """Run a Redis command and return the reply. Raise `ScriptError` if it fails."""
        run = subprocess.run(
            [_program("redis-cli"), "-p", str(self.port), "--no-auth-warning", "-e", *words],
            capture_output=True,
            text=True,
            check=False,
            env={"REDISCLI_AUTH": (self.kept.folder / "password").read_text()},
        )
        if run.returncode:
            raise ScriptError(f"Redis command failed: {(run.stderr or run.stdout).strip()[-300:]}")
        return run.stdout.strip()

    def start(self) -> None:
        """Start Redis if it is not running, and wait until it responds."""
        if not self.kept.running():
            self.kept.start(
                "redis", [_program("redis-server"), str(self.kept.folder / "redis.conf")], USER
            )
        log = self.kept.folder / "redis.log"
        wait_until(self._answers, f"Redis is not responding; see {log}")

    def _answers(self) -> bool:
        try:
            return self.command("ping") == "PONG"
        except ScriptError:
            return False


def start(kept: ServerDirectory, port: int = 0, _network: Path | None = None) -> list[str]:
    """Start Redis and return the settings for books.toml and node.toml. A `port` of 0 reuses the
    previous port.
    """
    server = server_in(kept, port)
    return [
        "Redis is running. Add to books.toml:",
        f'  cache = "{server.url}"',
        "Add to books.toml, and to node.toml if the bank runs several nodes:",
        f'  limits_store = "{server.url}"',
        "To use TLS instead:",
        f"  {server.tls_url}",
        f"To stop it: ./scripts/services stop redis --folder {kept.folder.parent}",
    ]


def server_in(kept: ServerDirectory, port: int = 0) -> Server:
    """Start and return the Redis server in a directory, installing and configuring it first if
    necessary.
    """
    if shutil.which("redis-server") is None:
        install("redis-server")
    kept.make(USER)
    server = Server(kept, kept.choose_port(port, PORT, 2))
    if not kept.running():
        _set_up(server)
    server.start()
    return server


def _set_up(server: Server) -> None:
    """Write redis.conf, keeping the password and certificate from an earlier start."""
    folder = server.kept.folder
    password = folder / "password"
    if not password.exists():
        _write(password, secrets.token_hex(16))
    if not (folder / "tls.pem").exists():
        (folder / "tls.key").unlink(missing_ok=True)
        make_identity("redis", folder / "tls.key", folder / "tls.pem")
        _give(folder / "tls.key")
    settings = _SETTINGS.format(
        port=server.port,
        tls_port=server.port + 1,
        folder=folder,
        password=password.read_text(),
        memory_mb=MEMORY_MB,
    )
    _write(folder / "redis.conf", settings)


def _write(path: Path, text: str) -> None:
    """Write a file that only the server's user can read."""
    path.touch(0o600)
    path.write_text(text)
    _give(path)


def _give(path: Path) -> None:
    if ids := as_user(USER):
        shutil.chown(path, ids["user"], ids["group"])


def _program(name: str) -> str:
    found = shutil.which(name)
    if found is None:
        raise ScriptError(f"{name} is not installed")
    return found
