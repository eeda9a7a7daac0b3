"""Runs the Alembic migrations that bring the store's tables up to this release's schema.

A release also runs on a later release's schema, unless a migration has called `require_revision`.
CONTRIBUTING.md has the rules for migrations.
"""

import logging
from pathlib import Path
from typing import Final

from alembic import command
from alembic.config import Config
from alembic.script import ScriptDirectory
from sqlalchemy import Connection, column, inspect, select, table, text
from sqlalchemy.exc import DBAPIError

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data.key_database import LOCK_TIMEOUT
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database, write_when_reachable
from tallystick.services.sql.errors import get_sqlstate

VERSION_TABLE: Final = "kept_version"
"""The table in which Alembic records the applied revisions."""
MIGRATIONS: Final = Path(__file__).with_name("migrations")
_REQUIRED_TABLE: Final = "required_revisions"
LOCK_WAIT_MS: Final = 500
"""Shorter than PostgreSQL's `deadlock_timeout`, so that the migration yields to a payment."""
RETRY_DELAY_S: Final = 2.0

log = logging.getLogger("tallystick.books")  # in a command, structlog would write to stdout


def migrate(connection: Connection, vault: Vault | None = None) -> None:
    """Apply all pending migrations atomically, in the caller's transaction.

    Call `initialize_books` first, whose lock makes concurrent processes wait. `vault` encrypts data
    that earlier releases stored in plaintext, and is not needed for a new database. Raises
    `OperationalError` if the tables are from a newer release that is incompatible with this one.
    """
    if has_pending_migrations(connection):
        config = Config()
        config.set_main_option("script_location", str(MIGRATIONS))
        config.attributes |= {"connection": connection, "vault": vault}
        if connection.dialect.name == "postgresql":
            _upgrade_under_traffic(connection, config)
        else:
            command.upgrade(config, "heads")


def _upgrade_under_traffic(connection: Connection, config: Config) -> None:
    """Retry until the tables are free. A statement that waits for a table's lock, such as during a
    backup, makes every payment wait behind it.
    """
    connection.execute(text(f"SET LOCAL lock_timeout = {LOCK_WAIT_MS}"))
    while True:
        try:
            with connection.begin_nested():
                command.upgrade(config, "heads")
            break
        except DBAPIError as error:
            if get_sqlstate(error) != LOCK_TIMEOUT:
                raise
        log.warning("the migration is waiting for a backup or another long transaction to end")
        connection.execute(text(f"SELECT pg_sleep({RETRY_DELAY_S})"))
    connection.execute(text("SET LOCAL lock_timeout = DEFAULT"))


def has_pending_migrations(connection: Connection) -> bool:
    """Return whether the schema is older than this release's. Raises as `migrate` does."""
    scripts = ScriptDirectory(str(MIGRATIONS))
    known = {script.revision for script in scripts.walk_revisions()}
    if not _read_revisions(connection, _REQUIRED_TABLE) <= known:
        raise OperationalError(
            "the books database was migrated by a newer release that is incompatible with this "
            "one; run that release, or restore an earlier backup"
        )
    applied = _read_revisions(connection, VERSION_TABLE)
    return applied <= known and not applied.issuperset(scripts.get_heads())


async def check_migration_allowed(database: Database, is_allowed: bool) -> None:
    """Raise `OperationalError` if migrations are pending and `migrate_at_start` forbids them."""
    if not is_allowed and await write_when_reachable(database, has_pending_migrations):
        raise OperationalError(
            "the books database needs a migration, and books.toml has migrate_at_start = false; "
            "run `tallystick books migrate`"
        )


def require_revision(connection: Connection, revision: str) -> None:
    """Mark the schema as incompatible with every release that does not include `revision`."""
    connection.execute(text("CREATE TABLE IF NOT EXISTS required_revisions (version_num text)"))
    connection.execute(text("INSERT INTO required_revisions VALUES (:name)"), {"name": revision})


def _read_revisions(connection: Connection, name: str) -> set[str]:
    if not inspect(connection).has_table(name):
        return set()
    return set(connection.scalars(select(table(name, column("version_num")))))
