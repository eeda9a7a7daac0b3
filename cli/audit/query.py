"""Implements `tallystick audit query`, which runs SQL on an export with DuckDB."""

import math
from collections.abc import Iterator, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Final

from tallystick.cli.operator_support.output import fail, print_result
from tallystick.node.maintenance.export.sql_views import query_export

ROWS_MAX: Final = 100_000
"""Maximum number of rows to print. `COPY` writes a result of any size to a file."""


def run_query(folder: Path, sql: str, as_json: bool) -> None:
    """Run SQL on an export, and print the result of its last statement."""
    column_names, values = query_export(folder, sql, ROWS_MAX + 1)
    rows = [[_to_json_value(value, as_json) for value in row] for row in values]
    if len(rows) > ROWS_MAX:
        fail(
            f"the result has more than {ROWS_MAX:,} rows. Add a LIMIT, or write it to a file with "
            "COPY (SELECT …) TO 'result.csv'"
        )
    lines = () if as_json else _format_table(column_names, rows)
    print_result(as_json, {"columns": column_names, "rows": rows}, *lines)


def _to_json_value(value: object, is_strict: bool) -> object:
    """Return a JSON value. Decimals become text, so that no digit is lost. With `is_strict`, NaN
    and infinities become null, because JSON cannot express them.
    """
    if is_strict and isinstance(value, float) and not math.isfinite(value):
        return None
    if value is None or isinstance(value, int | float | str):
        return value
    if isinstance(value, bytes):
        return value.hex()
    return f"{value:f}" if isinstance(value, Decimal) else str(value)


def _format_table(names: Sequence[str], rows: Sequence[Sequence[object]]) -> Iterator[str]:
    """Yield an aligned table. Control characters are escaped, because the files may be forged."""
    texts = [["NULL" if value is None else str(value) for value in row] for row in (names, *rows)]
    cells = [[text if text.isprintable() else repr(text) for text in row] for row in texts]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    numeric = [any(type(row[index]) in (int, float) for row in rows) for index in range(len(names))]
    for row in cells:
        aligned = zip(row, widths, numeric, strict=True)
        yield "  ".join(
            text.rjust(width) if is_numeric else text.ljust(width)
            for text, width, is_numeric in aligned
        ).rstrip()
