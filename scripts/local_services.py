"""Installs and runs third-party servers on loopback: `./scripts/services NAME` starts one, and
`stop NAME` stops it.

Without a name, it lists the servers and their status. Each server has a module in `servers/` and an
entry in `SERVERS`. Its data is kept between runs unless `--anew` is given. Process management is in
`servers.server_folder`.
"""

import argparse
import contextlib
import os
import stat
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeAlias

from localnet.errors import ScriptError
from servers import (
    haproxy,
    kafka,
    keycloak_realms,
    nginx,
    patroni,
    postgres,
    prometheus,
    redis_server,
    softhsm,
)
from servers.server_folder import ServerDirectory, servers_root

StartFunction: TypeAlias = Callable[[ServerDirectory, int, Path | None], list[str]]
"""A function `start(kept, port, network)` that starts a server and returns usage instructions. Port
0 selects the previous or default port, and `network` is the network's directory, if one was given.
"""

SERVERS: dict[str, tuple[str, StartFunction]] = {
    "haproxy": ("HAProxy, one address for all nodes of a network", haproxy.start),
    "kafka": ("Kafka, a single broker for the events of `tallystick relay`", kafka.start),
    "keycloak": (
        "Keycloak, a bank's identity provider for apps and users",
        keycloak_realms.start,
    ),
    "nginx": ("nginx, a reverse proxy for the books service's web pages", nginx.start),
    "postgres": (
        "PostgreSQL for the books service: primary and replica, or failover with --ha",
        postgres.start,
    ),
    "redis": (
        "Redis, for the books service's cache and shared rate limits",
        redis_server.start,
    ),
    "prometheus": (
        "Prometheus and Alertmanager, for a network's metrics and alerts",
        prometheus.start,
    ),
    "softhsm": ("SoftHSM, a PKCS#11 token for signing keys and storage keys", softhsm.start),
}
"""The description and start function of each server, by name."""


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./scripts/services",
        description="Install and start third-party servers on loopback, for evaluation and tests.",
        epilog="\n".join(
            f"  {name:10} {description}" for name, (description, _) in SERVERS.items()
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "words",
        nargs="*",
        metavar="NAME",
        help="the servers to start, or `stop NAME` (default: list the servers)",
    )
    parser.add_argument("--folder", type=Path, help="directory for the servers' data")
    parser.add_argument(
        "--port", type=int, default=0, help="the server's first port (default: the previous one)"
    )
    parser.add_argument(
        "--network",
        type=Path,
        metavar="DIR",
        help="directory of the network, for servers that connect to one",
    )
    parser.add_argument("--anew", action="store_true", help="delete the data of earlier runs first")
    parser.add_argument(
        "--ha",
        action="store_true",
        help="postgres only: run three servers under Patroni, with automatic failover",
    )
    parser.add_argument(
        "--crash",
        choices=("primary", "replica", "etcd"),
        help="with --ha: kill one server to simulate a power failure",
    )
    return parser


def _select_start_function(name: str, options: argparse.Namespace) -> StartFunction:
    """Return the function that carries out the options for this server."""
    if options.crash:
        return partial(patroni.crash_machine, options.crash)
    return patroni.start if options.ha else SERVERS[name][1]


def resolve_network_folder(path: Path | None) -> Path | None:
    """Resolve `--network`, which names a directory or its network.json, to the directory. Raise
    `ScriptError` if it contains no network.
    """
    if path is None:
        return None
    folder = path.parent if path.name == "network.json" else path
    if not (folder / "network.json").is_file():
        raise ScriptError(
            f"--network {path}: network.json not found; create a network with `tallystick "
            "network init`"
        )
    return folder


def create_traversable_folder(folder: Path) -> None:
    """Create `folder` and its parents so that other users can enter them, regardless of root's
    umask.
    """
    previous_umask = os.umask(0o022)
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ScriptError(f"--folder {folder}: {error.strerror}") from None
    finally:
        os.umask(previous_umask)


def find_untraversable_parent(folder: Path) -> Path | None:
    """Return the nearest directory on the path to `folder` that other users cannot enter, or None.
    A server that runs as its own user could not reach its files through it.
    """
    for directory in (folder, *folder.parents):
        if directory.is_dir() and not directory.stat().st_mode & stat.S_IXOTH:
            return directory
    return None


def get_server_directory(folder: Path) -> ServerDirectory:
    """Return the server directory for `folder`. Raise `ScriptError` if it belongs to another user,
    whose processes could not be listed or stopped.
    """
    with contextlib.suppress(FileNotFoundError):
        try:
            list(folder.iterdir())
        except PermissionError:
            raise ScriptError(
                f"permission denied for {folder}; run this command with sudo, or choose "
                "another --folder"
            ) from None
    return ServerDirectory(folder)


def _print_servers(folder: Path) -> None:
    """Print each server and whether it is running."""
    for name, (description, _) in SERVERS.items():
        try:
            state = "running" if get_server_directory(folder / name).is_running() else "stopped"
        except ScriptError:
            state = "another user's"
        print(f"{name:10} {state:14} {description}")


def main() -> int:
    parser = _build_parser()
    options = parser.parse_args()
    folder = servers_root(options.folder)
    is_stop = options.words[:1] == ["stop"]
    names = options.words[1:] if is_stop else options.words
    if unknown_names := [name for name in names if name not in SERVERS]:
        parser.error(f"unknown server {unknown_names[0]}; choose from {', '.join(SERVERS)}")
    if (options.ha or options.crash) and (is_stop or names != ["postgres"]):
        parser.error("--ha and --crash apply only to postgres")
    try:
        if not options.words:
            _print_servers(folder)
        network = None if is_stop else resolve_network_folder(options.network)
        if names and not is_stop:
            create_traversable_folder(folder)
            if os.getuid() == 0 and (blocked_folder := find_untraversable_parent(folder)):
                raise ScriptError(
                    f"the servers run as separate users that cannot enter {blocked_folder}; choose "
                    f"another --folder, or run chmod o+x {blocked_folder}"
                )
        for name in names or (SERVERS if is_stop else ()):
            directory = get_server_directory(folder / name)
            if is_stop:
                print(f"{name}: {'stopped' if patroni.stop(directory) else 'was not running'}")
                continue
            if options.anew:
                patroni.stop(directory)
                directory.remove()
            print(
                "\n".join(_select_start_function(name, options)(directory, options.port, network))
            )
    except ScriptError as error:
        print(f"services: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
