"""Drafts of key tables in PostgreSQL.

The server deletes the files of a dropped table after it has released the transaction's locks, so
their size delays no other session.
"""

from typing import Final

from sqlalchemy import Connection, text

from tallystick.services.personal_data.table_drafts import DRAFT_PREFIX, Draft

LOCK_WAIT_MS: Final = 100
"""How long a step waits for a table's lock. Payments queue behind it meanwhile."""

_COPY_PROPERTIES: Final = text(
    """
    WITH original AS (SELECT * FROM pg_class WHERE oid = to_regclass(:table))
    SELECT format('ALTER TABLE %s %s', to_regclass(:draft), change) FROM (
        SELECT format('OWNER TO %s', CAST(relowner AS regrole)) FROM original
        UNION ALL SELECT format('SET (%s)', unnest(reloptions)) FROM original
        UNION ALL SELECT format('SET TABLESPACE %I', spcname)
        FROM original JOIN pg_tablespace ON pg_tablespace.oid = reltablespace
        UNION ALL SELECT format('ALTER %I SET STATISTICS 0', attname)
        FROM original JOIN pg_attribute ON attrelid = original.oid
        WHERE attnum > 0 AND attstattarget = 0 AND NOT attisdropped
    ) AS changes (change)
    """
)
"""Selects the statements that copy what `LIKE` omits."""
_PRIVILEGES: Final = text(
    "SELECT privilege_type, coalesce(quote_ident(rolname), 'PUBLIC')"
    " FROM pg_class, aclexplode(relacl) LEFT JOIN pg_roles ON pg_roles.oid = grantee"
    " WHERE pg_class.oid = to_regclass(:table) AND grantee <> relowner"
)
_INDEXES: Final = text(
    "SELECT split_part(pg_get_indexdef(indexrelid), ' USING ', 2) AS definition,"
    " quote_ident(relname) AS name FROM pg_index JOIN pg_class ON oid = indexrelid"
    " WHERE indrelid = to_regclass(:table)"
)
_TRIGGER: Final = text(
    "SELECT 1 FROM pg_trigger WHERE tgrelid = to_regclass(:table) AND tgname = :draft"
)
_FUNCTIONS: Final = text(
    "SELECT proname FROM pg_proc WHERE starts_with(proname, :prefix) AND pg_function_is_visible(oid)"
).bindparams(prefix=DRAFT_PREFIX)


class PostgresDrafts:
    """Implements `DraftDialect`. A draft's table, trigger and function have the same name."""

    def create(self, connection: Connection, draft: Draft) -> None:
        execute = connection.exec_driver_sql
        _limit_lock_wait(connection)
        execute(f"CREATE TABLE {draft.name} (LIKE {draft.table} INCLUDING ALL)")
        names = {"table": draft.table, "draft": draft.name}
        for statement in connection.scalars(_COPY_PROPERTIES, names).all():
            execute(statement)
        _copy_privileges(connection, draft)
        delete, insert = draft.build_trigger_statements(connection)
        execute(
            f"CREATE FUNCTION {draft.name}() RETURNS trigger LANGUAGE plpgsql"
            " SET enable_seqscan = off SET enable_bitmapscan = off"
            f" AS 'BEGIN {delete} {insert} RETURN NULL; END'"
        )
        # `FROM` drops the trigger with the draft, as when a restore drops all unknown tables.
        execute(
            f"CREATE CONSTRAINT TRIGGER {draft.name} AFTER INSERT OR UPDATE OR DELETE"
            f" ON {draft.table} FROM {draft.name} FOR EACH ROW EXECUTE FUNCTION {draft.name}()"
        )

    def has_triggers(self, connection: Connection, draft: Draft) -> bool:
        return bool(connection.scalar(_TRIGGER, {"table": draft.table, "draft": draft.name}))

    def swap(self, connection: Connection, draft: Draft) -> None:
        execute = connection.exec_driver_sql
        _limit_lock_wait(connection)
        _copy_privileges(connection, draft)
        original_names = _read_index_names(connection, draft.table)
        execute(f"DROP TABLE {draft.table}")
        execute(f"ALTER TABLE {draft.name} RENAME TO {draft.table}")
        for definition, name in _read_index_names(connection, draft.table).items():
            if definition in original_names:
                execute(f"ALTER INDEX {name} RENAME TO {original_names[definition]}")

    def list_names(self, connection: Connection) -> list[str]:
        return list(connection.scalars(_FUNCTIONS))

    def discard_batch(self, connection: Connection, name: str) -> bool:
        _limit_lock_wait(connection)
        connection.exec_driver_sql(f"DROP TABLE IF EXISTS {name}")
        connection.exec_driver_sql(f"DROP FUNCTION IF EXISTS {name}")
        return False


def _limit_lock_wait(connection: Connection) -> None:
    connection.exec_driver_sql(f"SET LOCAL lock_timeout = {LOCK_WAIT_MS}")


def _copy_privileges(connection: Connection, draft: Draft) -> None:
    """Replace the draft's privileges, because the defaults may let further roles read keys."""
    for privilege, role in connection.execute(_PRIVILEGES, {"table": draft.name}).all():
        connection.exec_driver_sql(f"REVOKE {privilege} ON {draft.name} FROM {role}")
    for privilege, role in connection.execute(_PRIVILEGES, {"table": draft.table}).all():
        connection.exec_driver_sql(f"GRANT {privilege} ON {draft.name} TO {role}")


def _read_index_names(connection: Connection, table: str) -> dict[str, str]:
    return {row.definition: row.name for row in connection.execute(_INDEXES, {"table": table})}
