"""Runs Redis on loopback for the books service's cache and for shared rate limits, with one
plaintext port and one TLS port.

The password is stored in a file that clients reference in their URL. Memory is limited, with LRU
eviction. Nothing is persisted, because all data can be recomputed.
"""

import secrets
import shutil
from dataclasses import dataclass
from pathlib import Path

from localnet.errors import ScriptError
from localnet.waiting import wait_until
from servers.server_folder import (
    ServerDirectory,
    install_packages,
    run_program,
    subprocess_user_args,
)
from tallystick.network.transport.tls import create_tls_identity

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
class RedisServer:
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

    def command(self, *args: str) -> str:
        """Run a Redis command and return the reply. Raise `ScriptError` if it fails."""
        return run_program(
            "Redis command failed",
            [_find_program("redis-cli"), "-p", str(self.port), "--no-auth-warning", "-e", *args],
            env={"REDISCLI_AUTH": (self.kept.folder / "password").read_text()},
        ).strip()

    def start(self) -> None:
        """Start Redis if it is not running, and wait until it responds."""
        if not self.kept.is_running():
            self.kept.start(
                "redis", [_find_program("redis-server"), str(self.kept.folder / "redis.conf")], USER
            )
        log = self.kept.folder / "redis.log"
        wait_until(self._is_responding, f"Redis is not responding; see {log}")

    def _is_responding(self) -> bool:
        try:
            return self.command("ping") == "PONG"
        except ScriptError:
            return False


def start(directory: ServerDirectory, port: int = 0, _network: Path | None = None) -> list[str]:
    """Start Redis and return the settings for books.toml and node.toml. A `port` of 0 reuses the
    previous port.
    """
    server = start_server(directory, port)
    return [
        "Redis is running. Add to books.toml:",
        f'  cache = "{server.url}"',
        "Add to books.toml, and to node.toml if the bank runs several nodes:",
        f'  limits_store = "{server.url}"',
        "To use TLS instead:",
        f"  {server.tls_url}",
        f"To stop it: ./scripts/services stop redis --folder {directory.folder.parent}",
    ]


def start_server(directory: ServerDirectory, port: int = 0) -> RedisServer:
    """Start and return the Redis server in a directory, installing and configuring it first if
    necessary.
    """
    if shutil.which("redis-server") is None:
        install_packages("redis-server")
    directory.create(USER)
    server = RedisServer(directory, directory.choose_port(port, PORT, 2))
    if not directory.is_running():
        _write_config(server)
    server.start()
    return server


def _write_config(server: RedisServer) -> None:
    """Write redis.conf, keeping the password and certificate from an earlier start."""
    folder = server.kept.folder
    password = folder / "password"
    if not password.exists():
        _write_private_file(password, secrets.token_hex(16))
    if not (folder / "tls.pem").exists():
        (folder / "tls.key").unlink(missing_ok=True)
        create_tls_identity("redis", folder / "tls.key", folder / "tls.pem")
        _chown_to_server_user(folder / "tls.key")
    settings = _SETTINGS.format(
        port=server.port,
        tls_port=server.port + 1,
        folder=folder,
        password=password.read_text(),
        memory_mb=MEMORY_MB,
    )
    _write_private_file(folder / "redis.conf", settings)


def _write_private_file(path: Path, text: str) -> None:
    """Write a file that only the server's user can read."""
    path.touch(0o600)
    path.write_text(text)
    _chown_to_server_user(path)


def _chown_to_server_user(path: Path) -> None:
    if ids := subprocess_user_args(USER):
        shutil.chown(path, ids["user"], ids["group"])


def _find_program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise ScriptError(f"{name} is not installed")
    return path
