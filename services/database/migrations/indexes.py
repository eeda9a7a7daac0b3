"""Creates an index in a revision, with the same statement on SQLite and PostgreSQL."""

from collections.abc import Sequence

from alembic import op


def create_index(name: str, table: str, columns: Sequence[str], where: str = "") -> None:
    """`columns` are names or SQL expressions, and `where` is the condition of a partial index."""
    quoted_columns = ", ".join(
        f'"{column}"' if column.isidentifier() else column for column in columns
    )
    condition = f" WHERE {where}" if where else ""
    op.get_bind().exec_driver_sql(f"CREATE INDEX {name} ON {table} ({quoted_columns}){condition}")
