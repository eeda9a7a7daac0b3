"""Runs the aged bank's PostgreSQL server, and opens and measures its stores in this process."""

import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeVar

import uvloop
from sqlalchemy import func, select

from localnet.network import get_first_port
from localnet.waiting import TIMEOUT_S
from servers import pgbackrest, postgres
from servers.server_folder import ServerDirectory
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tallystick.services.runtime.books_database import open_books_reader

T = TypeVar("T")

SQLITE, POSTGRES = DATABASES = "sqlite", "postgresql"
_SETTINGS = (
    "shared_buffers = 6GB",
    "max_wal_size = 4GB",
    "log_min_duration_statement = 250",
    "log_parameter_max_length = 0",
)
_AGEING_SETTINGS = "fsync = off", "full_page_writes = off"
_LOAD_INDEXES = """
    CREATE EXTENSION pg_prewarm;
    SELECT sum(pg_prewarm(indexrelid)) FROM pg_stat_user_indexes;
    DROP EXTENSION pg_prewarm;
"""
"""A bank that has been running has its indexes in memory."""
_SQLITE_BYTES = """
    SELECT (page_count - freelist_count) * page_size
    FROM pragma_page_count, pragma_freelist_count, pragma_page_size
"""


def create_postgres(network: Path) -> tuple[str, str]:
    """Create two stopped servers in the network's folder. Return the books' and the keys' URL."""
    server = ServerDirectory(network / POSTGRES)
    server.create(postgres.USER)
    try:
        port = server.choose_port(0, get_first_port() + 500, 2)
        return postgres.start_primary(server, port), postgres.start_key_server(server, port + 1)
    finally:
        server.stop()


@contextmanager
def run_postgres(
    network: Path, is_ageing: bool = False, is_archived: bool = False
) -> Iterator[list[int]]:
    """Run the network's servers, if it has any, and yield their process ids."""
    server = ServerDirectory(network / POSTGRES)
    if not server.folder.exists():
        yield []
        return
    books, _ = clusters = _load_clusters(network)
    settings = _SETTINGS + _AGEING_SETTINGS if is_ageing else _SETTINGS
    try:
        for cluster in clusters:
            (cluster.data / "postgresql.auto.conf").write_text("\n".join(settings))
            cluster.start()
        if is_archived:
            _start_archiving(server, clusters)
        if not is_ageing:
            books.execute_sql(_LOAD_INDEXES, "books")
        yield [pid for _, pid in server.iter_processes()]
        books.execute_sql("CHECKPOINT")  # it can take longer than a shutdown may
    finally:
        server.stop()


def back_up_continuously(network: Path) -> None:
    """Take the nightly base backups of two servers that run with `is_archived`."""
    for cluster in _load_clusters(network):
        pgbackrest.back_up(cluster)


def read_wal_bytes(network: Path) -> int:
    """Return how much WAL the books' server has written so far."""
    books, _ = _load_clusters(network)
    return int(books.execute_sql("SELECT wal_bytes FROM pg_stat_wal"))


def _load_clusters(network: Path) -> list[postgres.Cluster]:
    """Return the books' server and the keys' server, each with its settings for pgBackRest."""
    server = ServerDirectory(network / POSTGRES)
    books = postgres.Cluster(server, "primary", server.read_port())
    keys = postgres.Cluster(server, postgres.KEY_SERVER, books.port + 1)
    return [pgbackrest.configure(books, "books"), pgbackrest.configure(keys, "keys")]


def _start_archiving(server: ServerDirectory, clusters: list[postgres.Cluster]) -> None:
    for cluster in clusters:
        pgbackrest.turn_on_archiving(cluster)
    server.stop()
    for cluster in clusters:
        cluster.start()
        pgbackrest.create_repository(cluster)


def run_on_stores(config_file: Path, work: Callable[[Books], Awaitable[T]]) -> T:
    """Open the database and the keys that a `books.toml` names."""

    async def run() -> T:
        config = load_config(config_file)
        books = open_books_reader(config, config_file)
        with closing(open_vault(config, config_file)) as vault:
            try:
                return await work(Books(books.database, books.genesis, vault=vault))
            finally:
                await books.database.close()

    return uvloop.run(run())


def measure_stored_bytes(config_file: Path) -> int:
    """Return the size of the books database and the key database, without SQLite's free pages."""

    async def read_postgres_bytes(books: Books) -> int:
        query = select(func.pg_database_size(func.current_database()))
        key_bytes = books.keys.keys.read(lambda connection: connection.scalars(query).one())
        return int(key_bytes + await books.database.read(lambda store: store.scalars(query).one()))

    if load_config(config_file).database.startswith(POSTGRES):
        return run_on_stores(config_file, read_postgres_bytes)
    total = 0
    for path in config_file.parent.glob("*.sqlite"):
        with closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as database:
            total += database.execute(_SQLITE_BYTES).fetchone()[0]
    return total
