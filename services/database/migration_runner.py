"""Runs the Alembic migrations that bring the store's tables up to this release's schema.

One release uses a database at a time: a bank's services stop, migrate and start together.
CONTRIBUTING.md has the rules for migrations.
"""

from pathlib import Path
from typing import Final

from sqlalchemy import Connection, column, inspect, select, table, text

from tallystick.common.errors import OperationalError
from tallystick.services.database.online_migration import run_with_brief_locks
from tallystick.services.database.upgrade_confirmation import require_confirmation
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database, write_when_reachable
from tallystick.services.sql.leases import ABANDONED_S, is_any_lease_in_use
from tallystick.services.sql.session_monitor import is_earlier_release_connected

VERSION_TABLE: Final = "kept_version"
"""The table in which Alembic records the applied revisions."""
MIGRATIONS: Final = Path(__file__).with_name("migrations")
HEAD: Final = "signed_payments"
"""The newest revision. With it, a service starts without loading Alembic or any migration."""
_MAY_MIGRATE: Final = text("""
    SELECT pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'CREATE')
    FROM pg_class WHERE oid = to_regclass(:name)
""")


def migrate(connection: Connection, vault: Vault | None = None) -> None:
    """Apply all pending migrations atomically, in the caller's transaction.

    Call `initialize_books` first, whose lock makes concurrent processes wait. `vault` encrypts data
    that earlier releases stored in plaintext, and is not needed for a new database. Raises
    `OperationalError` if an earlier release is running, or a newer one has migrated the database.
    """
    if not has_pending_migrations(connection):
        return
    from alembic import command
    from alembic.config import Config

    require_stopped_services(connection)
    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))
    config.attributes |= {"connection": connection, "vault": vault}
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql("SET LOCAL statement_timeout = 0")
        run_with_brief_locks(connection, lambda: command.upgrade(config, "heads"))
    else:
        command.upgrade(config, "heads")


def has_pending_migrations(connection: Connection) -> bool:
    """Return whether the schema is older than this release's, and raise if it is newer."""
    if not inspect(connection).has_table(VERSION_TABLE):
        return True
    applied = set(connection.scalars(select(table(VERSION_TABLE, column("version_num")))))
    if applied == {HEAD}:
        return False
    from alembic.script import ScriptDirectory

    scripts = ScriptDirectory(str(MIGRATIONS))
    if not applied <= {script.revision for script in scripts.walk_revisions()}:
        raise OperationalError(
            "the books database was migrated by a newer release; run that release, or restore an "
            "earlier backup"
        )
    return True


def require_stopped_services(connection: Connection) -> None:
    """Raise `OperationalError` if an earlier release uses this database, which is not migrated.

    SQLite has no sessions to inspect, so any lease counts. The books and fraud services of this
    release take theirs only after the migration.
    """
    is_postgres = connection.dialect.name == "postgresql"
    if is_earlier_release_connected(connection) if is_postgres else is_any_lease_in_use(connection):
        raise OperationalError(
            "a service of an earlier release is using the books database; stop all of the bank's "
            "services on every instance, and try again. A service that was killed counts for "
            f"{ABANDONED_S} seconds"
        )


def require_migration_privileges(connection: Connection) -> None:
    """Raise `OperationalError` if this PostgreSQL role could not apply the pending migrations."""
    if connection.dialect.name != "postgresql" or not has_pending_migrations(connection):
        return
    if connection.scalar(_MAY_MIGRATE, {"name": VERSION_TABLE}) is False:
        raise OperationalError(
            "the migration needs a PostgreSQL role that owns the books database's tables, and has "
            "the CREATE privilege on their schema; grant that to the role in `database`"
        )


async def check_migration_allowed(database: Database, migrate_at_start: bool) -> None:
    """Raise `OperationalError` if migrations are pending that only the operator may start."""

    def check(connection: Connection) -> None:
        if not has_pending_migrations(connection):
            return
        require_confirmation(connection)
        if not migrate_at_start:
            raise OperationalError(
                "the books database needs a migration, and books.toml has migrate_at_start = "
                "false; run `tallystick books migrate`"
            )

    await write_when_reachable(database, check)
