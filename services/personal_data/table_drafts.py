"""A draft is a fresh copy of a key table that is filled while others write, and then replaces it.

A draft always equals its table up to the draft's highest primary key. Triggers maintain that for
every writer. No progress is kept outside the database, so a crash or a failover that loses commits
cannot leave a gap.
"""

# ruff: noqa: S608  # the statements contain only names from the schema

from secrets import token_hex
from typing import Final, Protocol

from sqlalchemy import Connection, Table, inspect, text

DRAFT_PREFIX: Final = "key_draft_"
"""Starts the names of drafts and of replaced tables. They contain keys, and belong in no backup."""
BATCH_ROWS: Final = 1_000
"""Number of rows that one transaction copies or deletes."""


class Draft:
    """One attempt to replace a table. Its name is never used again."""

    def __init__(self, table: Table) -> None:
        self.name = DRAFT_PREFIX + token_hex(8)
        self.table = table.name
        self._key_columns = table.primary_key.columns.keys()

    def copy_batch(self, connection: Connection) -> int:
        """Append the table's next rows, and return their number."""
        key = self._format_key()
        newest = f"SELECT {key} FROM {self.name} ORDER BY {self._format_key('{} DESC')} LIMIT 1"
        last = connection.execute(text(newest)).mappings().first()
        statement = text(
            f"INSERT INTO {self.name} SELECT * FROM {self.table}"
            f" WHERE ({key}) > ({self._format_key(':{}')}) ORDER BY {key} LIMIT {BATCH_ROWS}"
        )
        after = dict(last) if last else dict.fromkeys(self._key_columns, b"")
        return connection.execute(statement, after).rowcount

    def build_trigger_statements(self, connection: Connection) -> tuple[str, str]:
        """Return the statements that delete a trigger's old row, and insert its new one."""
        columns = inspect(connection).get_columns(self.table)
        values = ", ".join(f'new."{column["name"]}"' for column in columns)
        key, old_key, new_key = map(self._format_key, ("{}", "old.{}", "new.{}"))
        later_rows = f"SELECT 1 FROM {self.name} WHERE ({key}) > ({new_key})"
        return (
            f"DELETE FROM {self.name} WHERE ({key}) = ({old_key});",
            f"INSERT INTO {self.name} SELECT {values} WHERE EXISTS ({later_rows});",
        )

    def _format_key(self, pattern: str = "{}") -> str:
        return ", ".join(map(pattern.format, self._key_columns))


class DraftDialect(Protocol):
    """The steps that differ between the databases. None takes longer for a larger table."""

    def create(self, connection: Connection, draft: Draft) -> None:
        """Create the empty draft with the table's indexes, and its triggers."""
        ...

    def has_triggers(self, connection: Connection, draft: Draft) -> bool:
        """Return whether the draft still follows its table."""
        ...

    def swap(self, connection: Connection, draft: Draft) -> None:
        """Put the complete draft in the table's place. The caller then discards its name."""
        ...

    def list_names(self, connection: Connection) -> list[str]:
        """Return the names of all drafts that have not been discarded."""
        ...

    def discard_batch(self, connection: Connection, name: str) -> bool:
        """Destroy a part of what remains under a draft's name. Return whether there is more."""
        ...
