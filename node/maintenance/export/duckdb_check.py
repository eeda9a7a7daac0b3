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

from tallystick.node.maintenance.export.parquet_files import BATCH_ROWS, WITH_STATISTICS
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
    """Return a connection for `duckdb_difference` that uses one thread and caches no file."""
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    connection.execute("SET enable_external_file_cache = false; SET enable_progress_bar = false")
    connection.execute("SET TimeZone = 'UTC'")
    return connection


def duckdb_difference(
    connection: duckdb.DuckDBPyConnection, path: Path, table: Table, version: str
) -> str | None:
    """Return how DuckDB's reading of a file differs from PyArrow's, or None if it does not.

    `TableReader` must have accepted the whole file, which includes the statistics that it sees.
    """
    pattern = glob.escape(str(path.resolve()))
    try:
        with path.open("rb") as stream:
            file = pq.ParquetFile(stream, buffer_size=1 << 20, pre_buffer=False)
            for group, at, *claims in connection.execute(_CHUNKS, [pattern]).fetchall():
                column = table.columns[at]
                if column.name in WITH_STATISTICS:
                    verified = file.metadata.row_group(group).column(at).statistics
                    if not _agree(claims, verified, _PARSERS[column.type]):
                        return f"has false statistics for {column.name}"
                elif any(each is not None for each in claims):
                    return f"has statistics for {column.name}, which an export does not write"
            rows = connection.read_parquet(pattern, hive_partitioning=False)
            columns = [(name, _duckdb_type(type_, version)) for name, type_, _ in table.columns]
            if list(zip(rows.columns, map(str, rows.types), strict=True)) != columns:
                return "has other columns in DuckDB"
            ours = file.iter_batches(BATCH_ROWS, use_threads=False)
            if not _same_rows(ours, iter(rows.to_arrow_reader(BATCH_ROWS))):
                return "has other rows in DuckDB"
    except (duckdb.Error, pa.ArrowException, IndexError, ValueError) as error:
        return f"is not readable in DuckDB: {error}"
    return None


def _duckdb_type(column_type: str, version: str) -> str:
    has_zone = column_type == "timestamp" and version != FORMAT_1
    return "TIMESTAMP WITH TIME ZONE" if has_zone else column_type.upper()


def _agree(claims: list[Any], verified: Any, parse: Any) -> bool:
    """Return whether all that DuckDB knows about a chunk without NULLs has been verified."""
    *bounds, nulls, index = claims
    known = verified is not None and verified.has_min_max
    true = (verified.min, verified.min, verified.max, verified.max) if known else (None,) * 4
    pairs = zip(bounds, true, strict=True)
    return not nulls and index is None and all(a is None or parse(a) == b for a, b in pairs)


def _same_rows(ours: Iterator[Any], theirs: Iterator[Any]) -> bool:
    """Compare two streams of record batches, whose boundaries may differ."""
    rest = None
    for batch in ours:
        done = 0
        while done < len(batch):
            if not rest and (rest := next(theirs, None)) is None:
                return False
            count = min(len(batch) - done, len(rest))
            pairs = zip(batch.slice(done, count).columns, rest.slice(0, count).columns, strict=True)
            if not all(a.equals(b.cast(a.type)) for a, b in pairs):
                return False
            done, rest = done + count, rest.slice(count)
    return not rest and not any(map(len, theirs))
