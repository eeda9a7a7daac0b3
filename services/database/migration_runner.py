"""Runs the Alembic migrations that bring the store's tables up to this release's schema.

A release also runs on a later release's schema, unless that has called `require_revision`.
CONTRIBUTING.md has the rules for migrations.
"""

from pathlib import Path
from typing import Final

from alembic import command
from alembic.config import Config
from alembic.script import ScriptDirectory
from sqlalchemy import Connection, column, inspect, select, table, text

from tallystick.common.errors import OperationalError
from tallystick.services.database.online_migration import (
    build_pending_indexes,
    has_pending_indexes,
    run_with_brief_locks,
)
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database, run_after_commit, write_when_reachable

VERSION_TABLE: Final = "kept_version"
"""The table in which Alembic records the applied revisions."""
MIGRATIONS: Final = Path(__file__).with_name("migrations")
_REQUIRED_TABLE: Final = "required_revisions"


def migrate(connection: Connection, vault: Vault | None = None) -> None:
    """Apply all pending migrations atomically, in the caller's transaction. The indexes of large
    tables follow its commit (`online_migration`).

    Call `initialize_books` first, whose lock makes concurrent processes wait. `vault` encrypts data
    that earlier releases stored in plaintext, and is not needed for a new database. Raises
    `OperationalError` if the tables are from a newer release that is incompatible with this one.
    """
    if _has_pending_revisions(connection):
        config = Config()
        config.set_main_option("script_location", str(MIGRATIONS))
        config.attributes |= {"connection": connection, "vault": vault}
        if connection.dialect.name == "postgresql":
            run_with_brief_locks(connection, lambda: command.upgrade(config, "heads"))
        else:
            command.upgrade(config, "heads")
    if _lacks_indexes(connection):
        run_after_commit(connection, build_pending_indexes)


def has_pending_migrations(connection: Connection) -> bool:
    """Return whether the schema is older than this release's. Raises as `migrate` does."""
    return _has_pending_revisions(connection) or _lacks_indexes(connection)


def _lacks_indexes(connection: Connection) -> bool:
    """Return whether indexes are still to be built, other than those of a later release."""
    if not has_pending_indexes(connection):
        return False
    heads = ScriptDirectory(str(MIGRATIONS)).get_heads()
    return _read_revisions(connection, VERSION_TABLE) <= set(heads)


def _has_pending_revisions(connection: Connection) -> bool:
    scripts = ScriptDirectory(str(MIGRATIONS))
    known = {script.revision for script in scripts.walk_revisions()}
    if not read_required_revisions(connection) <= known:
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
    if revision in read_required_revisions(connection):
        return
    connection.execute(
        text("CREATE TABLE IF NOT EXISTS required_revisions (version_num text PRIMARY KEY)")
    )
    connection.execute(text("INSERT INTO required_revisions VALUES (:name)"), {"name": revision})


def read_required_revisions(connection: Connection) -> set[str]:
    """Return the revisions without which a release refuses to start."""
    return _read_revisions(connection, _REQUIRED_TABLE)


def _read_revisions(connection: Connection, name: str) -> set[str]:
    if not inspect(connection).has_table(name):
        return set()
    return set(connection.scalars(select(table(name, column("version_num")))))
