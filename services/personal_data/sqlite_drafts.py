"""Drafts of key tables in SQLite.

`secure_delete` overwrites each page that becomes free. Emptying a replaced table therefore also
destroys the stale copies of rows that its pages contain.
"""

# ruff: noqa: S608  # the statements contain only names from the schema

import re
from typing import Final

from sqlalchemy import Connection, text

from tallystick.services.personal_data import table_drafts
from tallystick.services.personal_data.table_drafts import DRAFT_PREFIX, Draft

_ACTIONS: Final = "insert", "update", "delete"
_DEFINITIONS: Final = text(
    "SELECT name, sql FROM sqlite_master WHERE type = :type AND tbl_name GLOB :table AND sql NOTNULL"
)


class SqliteDrafts:
    """Implements `DraftDialect`."""

    def create(self, connection: Connection, draft: Draft) -> None:
        execute = connection.exec_driver_sql
        definition = _read_definitions(connection, "table", draft.table)[draft.table]
        execute(re.sub(r"TABLE [^(]+", f"TABLE {draft.name} ", definition, count=1))
        for name, definition in _read_definitions(connection, "index", draft.table).items():
            # An index cannot be renamed, so it keeps the draft's name as a suffix.
            new_name = f"{name.partition('_' + DRAFT_PREFIX)[0]}_{draft.name}"
            head = f'INDEX "{new_name}" ON {draft.name} '
            execute(re.sub(r"INDEX [^(]+", head, definition, count=1))
        delete, insert = draft.build_trigger_statements(connection)
        for action, body in zip(_ACTIONS, (insert, delete + insert, delete), strict=True):
            execute(
                f"CREATE TRIGGER {draft.name}_{action} AFTER {action} ON {draft.table}"
                f" BEGIN {body} END"
            )

    def has_triggers(self, connection: Connection, draft: Draft) -> bool:
        triggers = _read_definitions(connection, "trigger", draft.table)
        return all(f"{draft.name}_{action}" in triggers for action in _ACTIONS)

    def swap(self, connection: Connection, draft: Draft) -> None:
        execute = connection.exec_driver_sql
        _drop_triggers(connection, draft.name)
        other_triggers = _read_definitions(connection, "trigger", draft.table)
        for name in other_triggers:
            execute(f'DROP TRIGGER "{name}"')
        execute(f"ALTER TABLE {draft.table} RENAME TO {draft.name}_old")
        execute(f"ALTER TABLE {draft.name} RENAME TO {draft.table}")
        execute(f"ALTER TABLE {draft.name}_old RENAME TO {draft.name}")
        for definition in other_triggers.values():
            execute(definition)

    def list_names(self, connection: Connection) -> list[str]:
        return list(_read_definitions(connection, "table", f"{DRAFT_PREFIX}*"))

    def discard_batch(self, connection: Connection, name: str) -> bool:
        if name not in self.list_names(connection):
            return False
        _drop_triggers(connection, name)
        batch = f"SELECT rowid FROM {name} ORDER BY rowid LIMIT {table_drafts.BATCH_ROWS}"
        if connection.exec_driver_sql(f"DELETE FROM {name} WHERE rowid IN ({batch})").rowcount:
            return True
        connection.exec_driver_sql(f"DROP TABLE {name}")
        return False


def _read_definitions(connection: Connection, kind: str, table_pattern: str) -> dict[str, str]:
    rows = connection.execute(_DEFINITIONS, {"type": kind, "table": table_pattern})
    return {row.name: row.sql for row in rows}


def _drop_triggers(connection: Connection, name: str) -> None:
    for action in _ACTIONS:
        connection.exec_driver_sql(f"DROP TRIGGER IF EXISTS {name}_{action}")
