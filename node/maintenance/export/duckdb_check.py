"""Checks that DuckDB reads a Parquet file as PyArrow does.

Verification reads rows with PyArrow, but queries run in DuckDB, and the two interpret a crafted
footer differently. For example, PyArrow ignores the statistics of some old writers, whereas DuckDB
skips row groups by them.
"""

import glob
from collections.abc import Iterator
from datetime import date, datetime
from pathlib import Path
from typing import Any, Final

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from tallystick.node.maintenance.export.parquet_files import BATCH_ROWS, STATISTICS_COLUMNS
from tallystick.node.maintenance.export.tables import FORMAT_1, Table

_PARSERS: Final[dict[str, Any]] = {
    "bigint": int,
    "timestamp": datetime.fromisoformat,
    "date": date.fromisoformat,
}
_CHUNKS: Final = """
    SELECT row_group_id, column_id, stats_min, stats_min_value, stats_max, stats_max_value,
        stats_null_count, coalesce(bloom_filter_offset, column_index_offset)
    FROM parquet_metadata(?)
"""


def open_duckdb() -> duckdb.DuckDBPyConnection:
    """Return a connection for `find_duckdb_difference` that uses one thread and caches no file."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    connection.execute("SET enable_external_file_cache = false; SET enable_progress_bar = false")
    connection.execute("SET TimeZone = 'UTC'")
    return connection


def find_duckdb_difference(
    connection: duckdb.DuckDBPyConnection, path: Path, table: Table, version: str
) -> str | None:
    """Return how DuckDB's reading of a file differs from PyArrow's, or None if it does not.

    `TableReader` must have accepted the whole file, which includes the statistics that it sees.
    """
    pattern = glob.escape(str(path.resolve()))
    try:
        with path.open("rb") as stream:
            file = pq.ParquetFile(stream, buffer_size=1 << 20, pre_buffer=False)
            for group, column_index, *duckdb_stats in connection.execute(
                _CHUNKS, [pattern]
            ).fetchall():
                column = table.columns[column_index]
                if column.name in STATISTICS_COLUMNS:
                    statistics = file.metadata.row_group(group).column(column_index).statistics
                    if not _statistics_match(duckdb_stats, statistics, _PARSERS[column.type]):
                        return f"has false statistics for {column.name}"
                elif any(value is not None for value in duckdb_stats):
                    return f"has statistics for {column.name}, which an export does not write"
            rows = connection.read_parquet(pattern, hive_partitioning=False)
            expected_columns = [
                (name, _duckdb_type(type_, version)) for name, type_, _ in table.columns
            ]
            if list(zip(rows.columns, map(str, rows.types), strict=True)) != expected_columns:
                return "has other columns in DuckDB"
            arrow_batches = file.iter_batches(BATCH_ROWS, use_threads=False)
            if not _have_same_rows(arrow_batches, iter(rows.to_arrow_reader(BATCH_ROWS))):
                return "has other rows in DuckDB"
    except (duckdb.Error, pa.ArrowException, IndexError, ValueError) as error:
        return f"is not readable in DuckDB: {error}"
    return None


def _duckdb_type(column_type: str, version: str) -> str:
    has_zone = column_type == "timestamp" and version != FORMAT_1
    return "TIMESTAMP WITH TIME ZONE" if has_zone else column_type.upper()


def _statistics_match(claims: list[Any], verified: Any, parse: Any) -> bool:
    """Return whether all that DuckDB knows about a chunk without NULLs has been verified."""
    *bounds, nulls, index = claims
    has_bounds = verified is not None and verified.has_min_max
    expected_bounds = (
        (verified.min, verified.min, verified.max, verified.max) if has_bounds else (None,) * 4
    )
    pairs = zip(bounds, expected_bounds, strict=True)
    return (
        not nulls
        and index is None
        and all(claimed is None or parse(claimed) == expected for claimed, expected in pairs)
    )


def _have_same_rows(arrow_batches: Iterator[Any], duckdb_batches: Iterator[Any]) -> bool:
    """Compare two streams of record batches, whose boundaries may differ."""
    remainder = None
    for batch in arrow_batches:
        offset = 0
        while offset < len(batch):
            if not remainder:
                remainder = next(duckdb_batches, None)
                if remainder is None:
                    return False
            count = min(len(batch) - offset, len(remainder))
            column_pairs = zip(
                batch.slice(offset, count).columns, remainder.slice(0, count).columns, strict=True
            )
            if not all(left.equals(right.cast(left.type)) for left, right in column_pairs):
                return False
            offset += count
            remainder = remainder.slice(count)
    return not remainder and not any(map(len, duckdb_batches))
