"""Streams tables of any length as CSV or Excel files.

CSV is sent as fast as the client reads; a workbook is sent once it is complete. On failure the
connection is aborted, so that a partial file cannot look complete.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, TypeAlias
from zoneinfo import ZoneInfo

from aiohttp import hdrs, web

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds as common
from tallystick.server.ratelimit.quotas import ConcurrencyLimit
from tallystick.services.books.api import bounds
from tallystick.services.books.spreadsheets.cells import Column, Row
from tallystick.services.books.spreadsheets.csv_writer import (
    BYTE_ORDER_MARK,
    PLAIN,
    CsvStyle,
    csv_text,
    style_for,
)
from tallystick.services.books.spreadsheets.xlsx_writer import Workbook

Rows: TypeAlias = AsyncIterator[Sequence[Row]]
Pieces: TypeAlias = AsyncIterator[str] | AsyncIterator[bytes]

WORKBOOK: Final = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"
KINDS: Final = {"csv": "text/csv", "xlsx": WORKBOOK}
"""Content type of each table format."""
_PIECE_BYTES: Final = 64 * 1024


def new_export_limiter() -> ConcurrencyLimit:
    """Create the limiter for the number of exports that a server sends concurrently."""
    return ConcurrencyLimit(
        bounds.EXPORTS_PER_PRINCIPAL_MAX,
        bounds.EXPORTS_MAX,
        "exports are in progress",
        "Try again when one has finished.",
    )


EXPORTS: web.AppKey[ConcurrencyLimit] = web.AppKey("exports", ConcurrencyLimit)


@dataclass(frozen=True, slots=True)
class Table:
    """A table to export as a file."""

    name: str
    """The name of the worksheet."""
    columns: Sequence[Column]
    rows: Rows


def style_of(request: web.Request) -> CsvStyle:
    """Return the CSV style for the client's spreadsheet, from the `decimal` parameter or else the
    Accept-Language header.
    """
    decimal = request.query.get("decimal", "").strip()
    if decimal not in ("", "comma", "point"):
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `decimal` (the decimal separator) must be `comma` or `point`.",
        )
    return style_for(request.headers.get(hdrs.ACCEPT_LANGUAGE, ""), decimal)


async def send_table(
    request: web.Request, viewer_name: str, file_name: str, table: Table, zone: ZoneInfo
) -> web.StreamResponse:
    """Send a table as a download. The `format` parameter selects xlsx (the default) or csv."""
    kind = request.query.get("format", "xlsx")
    if kind not in KINDS:
        raise Refused(RejectReason.BAD_REQUEST, f"format must be one of {', '.join(KINDS)}.")
    style = style_of(request)
    headers = {
        hdrs.CONTENT_TYPE: KINDS[kind],
        hdrs.CONTENT_DISPOSITION: f'attachment; filename="{file_name}.{kind}"',
    }
    if request.method == hdrs.METH_HEAD:
        return web.Response(headers=headers)
    response = web.StreamResponse(headers=headers)
    with request.app[EXPORTS].of(viewer_name, 1):
        await stream_chunks(request, response, table_chunks(table, kind, zone, style))
    return response


def table_chunks(table: Table, kind: str, zone: ZoneInfo, style: CsvStyle = PLAIN) -> Pieces:
    """Return an iterator over the chunks of a table's file in the format `kind`."""
    return _workbook(table, zone) if kind == "xlsx" else _csv(table, zone, style)


async def _csv(table: Table, zone: ZoneInfo, style: CsvStyle) -> AsyncIterator[str]:
    mark = BYTE_ORDER_MARK if style.for_people else ""
    yield mark + csv_text([[column.name for column in table.columns]], zone, style)
    async for page in table.rows:
        yield csv_text(page, zone, style)


async def _workbook(table: Table, zone: ZoneInfo) -> AsyncIterator[bytes]:
    """Write the rows to a temporary workbook in a worker thread, then yield the file in chunks."""
    with TemporaryDirectory(prefix="tallystick-") as folder:
        file = Path(folder) / "table.xlsx"
        book = await asyncio.to_thread(Workbook, file, table.name, table.columns, zone)
        async for page in table.rows:
            await asyncio.to_thread(book.add, page)
        await asyncio.to_thread(book.close)
        with file.open("rb") as written:
            while piece := await asyncio.to_thread(written.read, _PIECE_BYTES):
                yield piece


async def stream_chunks(request: web.Request, response: web.StreamResponse, pieces: Pieces) -> None:
    """Stream the chunks to the client, writing each one when the previous one has nearly
    drained.
    """
    await response.prepare(request)
    try:
        async for piece in pieces:
            async with asyncio.timeout(common.ANSWER_READ_S):
                await response.write(piece.encode() if isinstance(piece, str) else piece)
        await response.write_eof()
    except (TimeoutError, OSError, OperationalError, Refused) as error:
        if request.transport is not None:
            request.transport.abort()  # the client must not mistake this for a complete file
        raise ConnectionResetError(f"export interrupted: {error}") from None
