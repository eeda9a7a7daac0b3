"""Exports statements of any period and length as JSON, JSON Lines, CSV (RFC 4180) or Excel
workbooks.

A statement is streamed page by page, as fast as the client reads. No page is kept, and no database
read spans more than one page. The last height is fixed at the start, so newer payments are
excluded. On failure the connection is aborted, so that a partial export cannot look complete.
"""

from collections.abc import AsyncIterator, Sequence
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.content_negotiation import preferred
from tallystick.server.http.parameters import path_bytes
from tallystick.services.books import queries
from tallystick.services.books.api import schemas, serializers, table_export
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import set_freshness_headers
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    PERIOD,
    heights_from,
    query_of,
)
from tallystick.services.books.api.statement_rows import (
    COLUMNS,
    WORKBOOK_COLUMNS,
    Lines,
    StatementHead,
    statement_rows,
    workbook_rows,
)
from tallystick.services.books.api.table_export import (
    EXPORTS,
    Pieces,
    Table,
    stream_chunks,
    table_chunks,
)
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.queries.statement_periods import (
    StatementPeriod,
    period_lines,
    period_totals,
    period_turnovers,
    statement_period,
)
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.spreadsheets.csv_writer import PLAIN
from tallystick.services.books.view_models import Line, Page
from tallystick.services.books.visibility import Viewer

KINDS: Final = {
    "json": "application/json",
    "csv": table_export.KINDS["csv"],
    "jsonl": "application/jsonl",
    "xlsx": table_export.KINDS["xlsx"],
}
"""Content type of each export format."""


async def statement(request: web.Request) -> web.StreamResponse:
    """Stream an account's statement to an API client."""
    return await send_statement(request, viewer_in(request))


async def send_statement(
    request: web.Request, viewer: Viewer, for_people: bool = False
) -> web.StreamResponse:
    """Stream the statement for the account in the path and the period in the query.

    The web pages call this with their session's viewer and `for_people`, which formats CSV for the
    user's spreadsheet locale.
    """
    parts = request.app[BOOKS]
    account = path_bytes(request, "account", 20)
    known = PERIOD | {"asset", "format", "decimal", MIN_HEIGHT}
    query = query_of(request, known)
    kind = query.get("format") or _kind_accepted(request)
    if kind not in KINDS:
        raise Refused(RejectReason.BAD_REQUEST, f"format must be one of {', '.join(KINDS)}.")
    asset = query["asset"].upper() if "asset" in query else None
    style = table_export.style_of(request) if for_people or "decimal" in query else PLAIN

    def begin(look: ReadSnapshot, viewer: Viewer) -> StatementHead:
        blocks = StatementPeriod(*heights_from(look, query, parts.zone))
        if "period" in query:
            blocks = statement_period(look, account, query["period"], parts.zone, asset)
        totals = period_totals(look, viewer, account, blocks, asset)
        heights = blocks.first_height, blocks.last_height
        turnovers = period_turnovers(look, account, blocks, totals)
        return StatementHead(account, *heights, totals, look.as_of, blocks.by_asset, turnovers)

    found = await ask(request, begin, viewer)
    response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: KINDS[kind]})
    set_freshness_headers(response, found.as_of)
    period = query.get("period") or f"{found.first_height}-{found.last_height}"
    if kind != "json":
        name = f"statement-{account.hex()[:12]}-{period}.{kind}"
        response.headers[hdrs.CONTENT_DISPOSITION] = f'attachment; filename="{name}"'
    if request.method == hdrs.METH_HEAD:
        return web.Response(headers=response.headers)
    lines = _lines(parts.books, viewer, found, asset)
    pieces: Pieces
    if kind == "xlsx":
        sheet = f"Statement {query.get('period', '')}".strip()
        pieces = table_chunks(
            Table(sheet, WORKBOOK_COLUMNS, workbook_rows(found, lines)), kind, parts.zone
        )
    elif kind == "csv":
        table = Table("Statement", COLUMNS, statement_rows(found, lines))
        pieces = table_chunks(table, kind, parts.zone, style)
    else:
        pieces = _json(found, lines) if kind == "json" else _json_lines(lines)
    with request.app[EXPORTS].of(viewer.name, 1):
        await stream_chunks(request, response, pieces)
    return response


def _kind_accepted(request: web.Request) -> str:
    wanted = preferred(request.headers, tuple(KINDS.values()))
    return next(kind for kind, type_ in KINDS.items() if type_ == wanted)


async def _lines(
    books: Books, viewer: Viewer, found: StatementHead, asset: str | None
) -> AsyncIterator[Sequence[Line]]:
    """Yield the statement's entries in ledger order, one page at a time."""
    wanted: queries.PaymentQuery | None = queries.PaymentQuery(
        newest_first=False,
        limit=queries.LIMIT_MAX,
        asset=asset,
    )
    while wanted is not None:
        page = await books.ask(_history, viewer, found, wanted)
        yield page.lines
        wanted = wanted.next(page)


def _history(
    look: ReadSnapshot, viewer: Viewer, found: StatementHead, wanted: queries.PaymentQuery
) -> Page[Line]:
    return period_lines(for_people(look), viewer, found.account, found.period, wanted)


async def _json(found: StatementHead, lines: Lines) -> AsyncIterator[str]:
    totals = [
        serializers.statement_totals(row, found.turnovers[row.asset.code]) for row in found.totals
    ]
    for at, each in enumerate(totals if found.by_asset else ()):
        first, last = found.period.heights_of(each.asset)
        totals[at] = each.model_copy(update={"first_height": first, "last_height": last})
    head = schemas.Statement.model_construct(
        account=found.account.hex(),
        first_height=found.first_height,
        last_height=found.last_height,
        as_of=serializers.as_of(found.as_of),
        totals=totals,
        lines=[],
    )
    text, comma = head.model_dump_json().removesuffix("]}"), ""
    async for page in lines:
        for line in page:
            text += comma + serializers.json_text(serializers.event_document(line))
            comma = ","
        yield text
        text = ""
    yield "]}"


async def _json_lines(lines: Lines) -> AsyncIterator[str]:
    async for page in lines:
        yield "".join(
            f"{serializers.json_text(serializers.event_document(line))}\n" for line in page
        )
