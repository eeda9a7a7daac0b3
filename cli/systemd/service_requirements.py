"""Derives what each service needs from its configuration: files, ports, memory and a user.

`cli.systemd.unit_files` turns these requirements into systemd units.
"""

import os
import re
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import tallystick
from tallystick.cli.systemd.unit_files import Service
from tallystick.common.address import HostPort
from tallystick.common.atomic_files import LINKS_MAX
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import NodeConfig
from tallystick.node.preflight import genesis_of
from tallystick.server.auth.identity_providers import load_issuers
from tallystick.server.http.credential_store import KEY_CACHE_FOLDER
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.config import load_config as load_books
from tallystick.services.iso.config import IsoConfig
from tallystick.services.personal_data.key_location import keys_url
from tallystick.services.relay.config import RelayConfig


def resolve_safely(path: Path) -> Path:
    """Return `path` with all symlinks resolved, for commands that change file ownership as root.

    When run as root, raise `OperationalError` for a symlink that root does not own. Its owner could
    point it at any file in order to be given ownership of that file.
    """
    left, found, links = [*reversed(path.absolute().parts)], Path("/"), 0
    while left:
        step = found / left.pop()
        if step.name == "..":
            found = found.parent
        elif not step.is_symlink():
            found = step
        elif (links := links + 1) > LINKS_MAX:
            raise OperationalError(f"{path}: too many levels of symlinks (more than {LINKS_MAX})")
        elif os.geteuid() == 0 and step.lstat().st_uid != 0:
            raise OperationalError(
                f"{step} is a symlink that is not owned by root, so it could point to any file "
                f"on this machine. If its target is correct, run: chown -h root {step}"
            )
        else:
            left += reversed(step.readlink().parts)
    return found


if TYPE_CHECKING:  # imports the books dependencies, which a node may not have
    from tallystick.services.fraud.config import FraudConfig

USER: Final = "tallystick"
"""The user that runs validators and observers."""
BOOKS_USER: Final = "tallystick-books"
"""The user that runs the services exposed to browsers. It cannot read a node's keys."""

NODE_MEMORY_MB: Final = 2_048
"""A node's memory limit: four times the measured usage with a million accounts."""
VERIFIER_MEMORY_MB: Final = 128
"""Additional memory for each signature verification process."""
BOOKS_MEMORY_MB: Final = 1_024
"""Combined memory limit of the books service's API and indexing processes."""
FRAUD_MEMORY_MB: Final = 4_096
"""Memory limit of the fraud service, which holds every account's history in memory, and a second
copy while saving it.
"""

BACKUPS_KEPT: Final = 7

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")


def node_service(settings: NodeConfig, name: str, join: bool | None) -> Service:
    """Return the systemd service definition of a validator or observer.

    If `join` is None, a validator joins from a snapshot unless it is in the genesis document.
    """
    kind = "observer" if settings.role == "observer" else "node"
    if join is None:
        founders = {int(member.id) for member in genesis_of(settings).members}
        join = kind == "node" and settings.id not in founders
    config = settings.source.resolve()
    keys = [settings.tls_key, settings.vote_key, settings.checkpoint_key, *_key_files(settings)]
    written = (settings.data, settings.guard, settings.storage.archive, settings.storage.snapshots)
    processes = settings.verifier_count if settings.verifiers == "processes" else 0
    return Service(
        unit=unit_name(name or config.parent.name),
        kind=kind,
        description=f"Tallystick {'observer' if kind == 'observer' else 'member'} {settings.name}",
        user=USER,
        command=(*_runs(kind, config), *(["--join"] if join else [])),
        config=config,
        code=code(),
        writable=tuple(resolve_safely(path) for path in written if path is not None),
        private=tuple(resolve_safely(path) for path in keys if path is not None),
        ports=(settings.peer_port, settings.api_port),
        memory_mb=NODE_MEMORY_MB + VERIFIER_MEMORY_MB * processes,
        uses_token=any(source.startswith("pkcs11:") for source in settings.storage.sources),
    )


def backup_task(settings: NodeConfig, node: Service, token: Path, folder: Path) -> Service:
    """Return a nightly task that backs up the running node and keeps the latest backups."""
    command = ("ledger", "backup", "--keep", str(BACKUPS_KEPT), "--to", str(resolve_safely(folder)))
    return _task(settings, node, token, folder, "backup", command, "daily")


def tiles_task(settings: NodeConfig, node: Service, token: Path, folder: Path) -> Service:
    """Return a scheduled task that exports the ledger's block hashes every ten minutes, as static
    transparency log files for a web server.
    """
    command = ("ledger", "export", "--tiles", str(resolve_safely(folder)))
    return _task(settings, node, token, folder, "tiles", command, "*:0/10")


def _task(
    settings: NodeConfig,
    node: Service,
    token: Path,
    folder: Path,
    name: str,
    command: tuple[str, ...],
    schedule: str,
) -> Service:
    """Return a scheduled task that queries the running node with a token."""
    token = resolve_safely(token)
    return replace(
        node,
        unit=f"{node.unit}-{name}",
        description=f"Tallystick {name} of {settings.name}",
        command=(program(), *command, "--config", str(node.config), "--token", str(token)),
        writable=(resolve_safely(folder),),
        private=(token,),
        ports=(),
        schedule=schedule,
    )


def books_service(settings: BooksConfig, config: Path, name: str) -> Service:
    """Return the service definition of the books service."""
    config = config.resolve()
    return Service(
        unit=unit_name(name or config.parent.name),
        kind="books",
        description=f"Tallystick books {settings.name}",
        user=BOOKS_USER,
        command=_runs("books", config),
        config=config,
        code=code(),
        writable=_written_by_books(settings, config),
        private=(
            resolve_safely(settings.tls_key),
            resolve_safely(settings.token),
            *_secrets(settings),
        ),
        ports=(settings.api_port,),
        memory_mb=BOOKS_MEMORY_MB,
        steps_back=True,
    )


def web3_service(settings: BooksConfig, config: Path, name: str, host: str, port: int) -> Service:
    """Return the service definition of the web3 server, which shares the books service's
    configuration.
    """
    config = config.resolve()
    return Service(
        unit=unit_name(name or f"{config.parent.name}-web3"),
        kind="web3",
        description=f"Tallystick web3 server of {settings.name}",
        user=BOOKS_USER,
        command=(*_runs("web3", config), "--host", host, "--port", str(port)),
        config=config,
        code=code(),
        writable=_written_by_books(settings, config),
        private=(resolve_safely(settings.tls_key), *_secrets(settings)),
        ports=(port,),
        memory_mb=BOOKS_MEMORY_MB,
    )


def relay_service(settings: RelayConfig, config: Path, name: str) -> Service:
    """Return the service definition of the relay, which reads the books database."""
    config, books = config.resolve(), settings.books.resolve()
    secrets = (settings.password, settings.tls_key)
    return Service(
        unit=unit_name(name or config.parent.name),
        kind="relay",
        description=f"Tallystick relay of {settings.topic}",
        user=BOOKS_USER,
        command=_runs("relay", config),
        config=config,
        code=code(),
        writable=_folder_of(load_books(books).database, books),
        private=tuple(resolve_safely(path) for path in secrets if path is not None),
        ports=(_port_of(settings.listen),),
        memory_mb=BOOKS_MEMORY_MB,
        tells=False,
    )


def hub_service(settings: IsoConfig, config: Path, name: str) -> Service:
    """Return the service definition of the ISO 20022 gateway, which uses the books database."""
    config, books = config.resolve(), settings.books.resolve()
    known = load_books(books)
    secrets = settings.keystore, settings.password, settings.token, known.tls_key, known.token
    card = (settings.card_keys,) if settings.hand_over else ()
    folders = (resolve_safely(settings.folder), *_written_by_books(known, books))
    return Service(
        unit=unit_name(name or config.parent.name),
        kind="iso",
        description="Tallystick ISO 20022 gateway",
        user=BOOKS_USER,
        command=_runs("iso", config),
        config=config,
        code=code(),
        writable=tuple(dict.fromkeys(folders)),
        private=tuple(resolve_safely(path) for path in (*secrets, *card)),
        ports=(_port_of(settings.listen),),
        memory_mb=BOOKS_MEMORY_MB,
        tells=False,
    )


def fraud_service(settings: "FraudConfig", config: Path, name: str) -> Service:
    """Return the service definition of the fraud service. Raise `OperationalError` if it could
    write to its models, its rules or the configuration that lists the approvers.
    """
    config = config.resolve()
    if settings.books is None:
        raise OperationalError(f"`books` is not set in {config}, so there is no ledger to read")
    books = settings.books.resolve()
    store = load_books(books)
    # Sanctions screening needs the key database.
    databases = *_folder_of(store.database, books), *_folder_of(keys_url(store), books)
    folders = resolve_safely(settings.state).parent, *databases
    approved = (settings.models, settings.rules) if settings.monitoring else (settings.models,)
    readable = tuple(map(resolve_safely, approved))
    for kept in (config, *readable):
        for folder in folders:
            if kept.is_relative_to(folder) or folder.is_relative_to(kept):
                raise OperationalError(
                    f"the fraud service can write to {folder} and could therefore modify "
                    f"{kept}, which must be read-only for it; put `state` and the books "
                    "database in separate directories"
                )
    if settings.customers is not None:
        readable += (resolve_safely(settings.customers),)
    secrets = (settings.keystore, settings.password_file)
    return Service(
        unit=unit_name(name or config.parent.name),
        kind="fraud",
        description="Tallystick fraud scoring",
        user=BOOKS_USER,
        command=_runs("fraud", config),
        config=config,
        code=code(),
        writable=tuple(dict.fromkeys(folders)),
        private=tuple(resolve_safely(path) for path in secrets if path is not None),
        readable=readable,
        ports=(_port_of(settings.listen),),
        memory_mb=FRAUD_MEMORY_MB,
        tells=False,
    )


def unit_name(name: str) -> str:
    """Return the systemd unit name for the service `name`."""
    if not _NAME.fullmatch(name):
        raise OperationalError(
            f"{name!r} is not a valid service name; pass a --name made of letters, digits, "
            "'-', '_' and '.'"
        )
    return name if name.startswith("tallystick") else f"tallystick-{name}"


def program() -> str:
    """Return the path of this installation's `tallystick` executable."""
    beside = Path(sys.executable).parent / "tallystick"
    if not beside.is_file():
        raise OperationalError(
            f"{beside} not found; install the package with pip in a virtual environment"
        )
    return str(beside)


def code() -> tuple[Path, ...]:
    """Return the resolved paths of this installation's Python interpreter and package."""
    return Path(sys.executable).resolve(), Path(tallystick.__file__).resolve()


def _key_files(settings: NodeConfig) -> list[Path]:
    """Return the paths of the storage keys that are kept in files."""
    sources = [source.removeprefix("file:") for source in settings.storage.sources if source.startswith("file:")]  # fmt: skip
    return [settings.source.parent / source for source in sources]


def _runs(kind: str, config: Path) -> tuple[str, ...]:
    """Return the command line that starts a service. It includes `--json`, so that startup errors
    have the same format as the log.
    """
    return program(), kind, "run", "--json", "--config", str(config)


def _written_by_books(settings: BooksConfig, config: Path) -> tuple[Path, ...]:
    """Return the directories that the books service writes: its SQLite directories and its cache of
    identity provider keys, which is used during provider outages.
    """
    keys = () if settings.issuers is None else (config.parent / KEY_CACHE_FOLDER,)
    own = _folder_of(settings.database, config), _folder_of(keys_url(settings), config)
    folders = tuple(dict.fromkeys(folder for some in own for folder in some))
    return folders + tuple(each for each in keys if each.parent not in folders)


def _secrets(settings: BooksConfig) -> tuple[Path, ...]:
    """Return the client secret files that the books service uses for single sign-on."""
    if settings.issuers is None:
        return ()
    try:
        listed = load_issuers(settings.issuers)
    except (OSError, ValueError) as error:
        raise OperationalError(str(error)) from None
    return tuple(resolve_safely(each.people.secret) for each in listed if each.people is not None)


def _folder_of(url: str, config: Path) -> tuple[Path, ...]:
    """Return the directory of a SQLite database, or an empty tuple for a database server."""
    file = url.removeprefix("sqlite:///")
    return () if file == url else (resolve_safely(config.parent / file).parent,)


def _port_of(listen: str) -> int:
    """Return the port of a `listen` setting, or 0 if the setting is empty."""
    return HostPort.parse(listen).port if listen else 0
