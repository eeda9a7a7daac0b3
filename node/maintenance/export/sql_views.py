"""Opens an export for SQL queries with DuckDB."""

import glob
from pathlib import Path

import duckdb

from tallystick.common.errors import OperationalError
from tallystick.node.maintenance.export.tables import views_sql


def connect_to_export(folder: Path) -> duckdb.DuckDBPyConnection:
    """Return an in-memory database in UTC, with one view per table of the export.

    The views are defined by this release, and not read from the folder, which may be untrusted.
    """
    connection = duckdb.connect(config={"autoinstall_known_extensions": False})
    connection.execute(views_sql(f"{glob.escape(str(folder.resolve()))}/"))
    return connection


def query_export(
    folder: Path, sql: str, rows_max: int
) -> tuple[list[str], list[tuple[object, ...]]]:
    """Run SQL on an export, and return the column names and first rows of its last statement."""
    if not any(folder.glob("day=*")):
        raise OperationalError(f"{folder} does not contain an exported day")
    if "=" in str(folder.resolve()):
        raise OperationalError(
            f"the path {folder.resolve()} contains '='. DuckDB reads NAME=VALUE as a partition, "
            "which replaces the column NAME in every row. Rename or move the folder"
        )
    try:
        with connect_to_export(folder) as connection:
            if not connection.extract_statements(sql):
                raise OperationalError("the query is empty")
            result = connection.execute(sql)
            column_names = [column[0] for column in result.description or ()]
            return column_names, result.fetchmany(rows_max)
    except duckdb.Error as error:
        raise OperationalError(str(error)) from None
