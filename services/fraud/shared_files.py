"""Keeps models, monitoring rules and their decision logs in the books database.

The service reads them from there. The `models` and `rules` directories are working copies for the
commands. A version is named after its hash and a log only grows, so merging two copies means adding
what one of them lacks. Nothing is imported unless it verifies, because an import is permanent.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final

from sqlalchemy import Connection, delete, func, insert, inspect, select

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import find_paths, path_exists
from tallystick.services.database.tables.fraud import FILES
from tallystick.services.fraud.config import FraudConfig, MonitoredBank
from tallystick.services.fraud.configured_data import open_books_database
from tallystick.services.fraud.model_approval import (
    LOG_FILE,
    MODEL_LOG,
    DecisionLogReader,
    open_local_file,
)
from tallystick.services.fraud.monitoring.rule_store import RULE_LOG, read_rule_file
from tallystick.services.sql.changes import Topic, announce
from tallystick.services.sql.connections import Database
from tallystick.services.sql.errors import NotInitialized

_FILE_NAME: Final = re.compile(rf"{re.escape(LOG_FILE)}|[0-9a-f]{{64}}(/[a-z]+)?\.[a-z]+")


class LogConflict(OperationalError):
    """A log and the database's copy of it each have entries that the other lacks."""


def read_file(connection: Connection, name: str) -> bytes:
    """Return a stored file, or no bytes if there is none."""
    return connection.scalar(select(FILES.c.content).filter_by(name=name)) or b""


def read_file_sizes(connection: Connection) -> dict[str, int]:
    """Return the size of each stored file by name. A log has changed if its size has."""
    query = select(FILES.c.name, func.length(FILES.c.content).label("size"))
    return {row.name: row.size for row in connection.execute(query)}


def store_files(connection: Connection, files: Mapping[str, bytes]) -> None:
    """Add or replace files, by name."""
    for name, content in files.items():
        connection.execute(delete(FILES).filter_by(name=name))
        connection.execute(insert(FILES), {"name": name, "content": content})
        announce(connection, Topic.RECORDS)


def merge_log(connection: Connection, name: str, content: bytes) -> bytes:
    """Return the longer of a log and its stored copy, and store it. Call it in `write_durably`.

    Raises:
        LogConflict: Neither begins with the other.
    """
    query = select(FILES.c.content).filter_by(name=name)
    stored: bytes | None = connection.scalar(query.with_for_update())
    if stored is None:
        connection.execute(insert(FILES), {"name": name, "content": content})
        announce(connection, Topic.RECORDS)
    elif stored.startswith(content):
        return stored
    elif content.startswith(stored):
        connection.execute(FILES.update().filter_by(name=name).values(content=content))
        announce(connection, Topic.RECORDS)
    else:
        raise LogConflict(
            f"its decisions differ from those in the books database ({name}). Move the directory "
            "away, and repeat the decisions that are then missing"
        )
    return content


class SharedFiles:
    """The database's copy of the directories in one fraud.toml, in memory."""

    def __init__(self, config: FraudConfig, database: Database) -> None:
        self.errors: dict[Path, OperationalError] = {}
        """Why a local directory could not be imported."""
        self._config, self.database = config, database
        self._folders: dict[Path, tuple[str, MonitoredBank | None]] = {
            config.rules / str(bank.bank): (f"rules/{bank.bank}/", bank)
            for bank in config.monitoring
        }
        # Several banks' services can share a database, each with its own approvers.
        owner = "".join(f"{bank}/" for bank in sorted(bank.bank for bank in config.monitoring))
        self._folders[config.models] = f"models/{owner}", None
        self._files: dict[Path, bytes] = {}

    def open(self, path: Path) -> BinaryIO:
        """Implement `FileOpener`. A file that could not be imported is read from the disk."""
        if error := self.errors.get(path.parent):
            raise OperationalError(str(error))
        return BytesIO(self._files[path]) if path in self._files else open_local_file(path)

    async def refresh(self) -> None:
        """Import what only the directories have, and load what has changed in the database.

        Raises:
            OperationalError: The database failed.
        """
        sizes = await self.database.read(read_file_sizes)
        for folder, (prefix, bank) in self._folders.items():
            for name, size in sizes.items():
                path = folder / name.removeprefix(prefix)
                is_own = name.startswith(prefix) and _FILE_NAME.fullmatch(name[len(prefix) :])
                if is_own and size != len(self._files.get(path, b"")):
                    self._files[path] = await self.database.read(read_file, name)
            try:
                files = self._read_new_files(folder, bank)
            except (OperationalError, OSError) as error:
                self.errors[folder] = OperationalError(str(error))
                continue
            try:
                if files:
                    await self.database.write_durably(_import_files, prefix, files)
            except LogConflict as error:
                self.errors[folder] = LogConflict(f"{folder}: {error}")
                continue
            self._files |= {folder / name: content for name, content in files.items()}
            self.errors.pop(folder, None)

    def update_directories(self) -> None:
        """Write what only the database has, to each directory that was imported and is writable."""
        for path, content in sorted(self._files.items(), key=lambda item: item[0].name == LOG_FILE):
            with suppress(OSError):
                is_missing = not path_exists(path)
                is_behind = path.name == LOG_FILE and (is_missing or path.read_bytes() != content)
                if (is_missing or is_behind) and path.parent not in self.errors:
                    mode = 0o777 if path.is_relative_to(self._config.models) else 0o770
                    path.parent.mkdir(mode, parents=True, exist_ok=True)
                    if is_missing or content.startswith(path.read_bytes()):
                        write_output(path, content)

    def _read_new_files(self, folder: Path, bank: MonitoredBank | None) -> dict[str, bytes]:
        """Return the directory's intact versions and valid log, unless the database has them."""
        log_path = folder / LOG_FILE
        if not path_exists(log_path):
            return {}
        files: dict[str, bytes] = {}
        log = log_path.read_bytes()
        if not self._files.get(log_path, b"").startswith(log):
            signers: MonitoredBank | FraudConfig = bank or self._config
            policy = RULE_LOG if bank else MODEL_LOG
            DecisionLogReader(
                folder, signers.keys, signers.trusted_until, policy, lambda _: BytesIO(log)
            ).read_state()
            files[LOG_FILE] = log
        stored_paths = {*self._files, *(path.parent for path in self._files)}
        for path in set(find_paths(folder, "[0-9a-f]" * 64 + "*")) - stored_paths:
            with suppress(OperationalError, OSError):  # whatever loads the version reports this
                files |= _read_rules(path) if bank else _read_model(path)
        return files


async def synchronize_directories(config: FraudConfig) -> dict[Path, OperationalError]:
    """Merge the directories and the books database, if there is one, for a command.

    Return the errors by directory, or by the path of books.toml if the database failed.
    """
    if config.books is None:
        return {}
    try:
        database = open_books_database(config).database
        try:
            if not await database.read(
                lambda connection: inspect(connection).has_table(FILES.name)
            ):
                return {}  # The service imports the directories when it starts.
            files = SharedFiles(config, database)
            await files.refresh()
        finally:
            await database.close()
    except NotInitialized:
        return {}
    except OperationalError as error:
        return {config.books: error}
    files.update_directories()
    return files.errors


def _import_files(connection: Connection, prefix: str, files: Mapping[str, bytes]) -> None:
    if LOG_FILE in files:
        merge_log(connection, prefix + LOG_FILE, files[LOG_FILE])
    store_files(connection, {prefix + name: files[name] for name in files.keys() - {LOG_FILE}})


def _read_rules(path: Path) -> dict[str, bytes]:
    content = read_rule_file(path)
    return {path.name: content} if path.name == f"{sha256(content).hexdigest()}.toml" else {}


def _read_model(path: Path) -> dict[str, bytes]:
    from tallystick.services.fraud.models.model_store import read_model_files  # slow to import

    files = read_model_files(path.parent, path.name)
    return {f"{path.name}/{name}": content for name, content in files.items()}
