"""Keeps a query's rows in a temporary file, so that they outlast their database."""

import weakref
from collections.abc import Iterator, Sequence
from tempfile import SpooledTemporaryFile
from typing import Any, Final

import msgspec
from sqlalchemy import Connection, Row, Select

from tallystick.services.sql.batches import VALUES_PER_QUERY_MAX

MEMORY_BYTES_MAX: Final = 4 * 2**20


class SpoolError(Exception):
    """The temporary file cannot be written. This must not pass for a failure of the database."""


class RowSpool:
    """Rows that can be iterated repeatedly. The file has no name, and ends with the object."""

    def __init__(self, connection: Connection, query: Select[Any]) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES_MAX)  # noqa: SIM115  # see `finalize`
        weakref.finalize(self, self._file.close)
        result = connection.execute(query.execution_options(yield_per=VALUES_PER_QUERY_MAX))
        self._names = list(result.keys())
        self._page_sizes = [self._write_page(rows) for rows in result.partitions()]

    def __iter__(self) -> Iterator[dict[str, Any]]:
        offset = 0
        for size in self._page_sizes:
            self._file.seek(offset)
            offset += size
            for values in msgspec.msgpack.decode(self._file.read(size)):
                yield dict(zip(self._names, values, strict=True))

    def _write_page(self, rows: Sequence[Row[Any]]) -> int:
        try:
            size = self._file.write(msgspec.msgpack.encode(list(map(tuple, rows))))
            self._file.flush()
        except OSError as error:
            raise SpoolError(f"cannot write a temporary file ({error})") from None
        return size
