"""Opens the database that `books.toml` names."""

from pathlib import Path

from tallystick.services.database.read_snapshot import Books
from tallystick.services.runtime.books_config import BooksConfig, database_url, load_network
from tallystick.services.sql.connections import Database, open_database


def open_books(config: BooksConfig, source: Path) -> Database:
    return open_database(database_url(config, source.parent.resolve()), config.replica)


def open_books_reader(config: BooksConfig, source: Path) -> Books:
    """Open the books database configured in `source` (books.toml), with its genesis document.

    The database connects on first use, and the caller must close it. Raises `OperationalError` if
    the network file or the database URL is invalid.
    """
    genesis = load_network(config, source).genesis
    return Books(open_books(config, source), genesis)
