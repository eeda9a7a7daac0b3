"""Opens an export for SQL queries with DuckDB."""

import glob
from pathlib import Path

import duckdb

from tallystick.node.maintenance.export.tables import views_sql


def connect_to_export(folder: Path) -> duckdb.DuckDBPyConnection:
    """Return an in-memory database in UTC, with one view per table of the export.

    The views are defined by this release, and not read from the folder, which may be untrusted.
    """
    connection = duckdb.connect(config={"autoinstall_known_extensions": False})
    connection.execute(views_sql(f"{glob.escape(str(folder.resolve()))}/"))
    return connection
