"""HTTP handlers for downloading statements with proofs and for enabling proofs on an account."""

import asyncio
from collections.abc import Mapping
from zoneinfo import ZoneInfo

from aiohttp import web

from tallystick.network.proofs.statement_file import statement_to_bytes
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.parameters import path_bytes
from tallystick.server.ratelimit.quotas import ConcurrencyLimit
from tallystick.services.books.account_proofs import enable_proofs
from tallystick.services.books.api import bounds, schemas
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.etag_responses import set_freshness_headers
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    PERIOD,
    heights_from,
    query_of,
)
from tallystick.services.books.historical_proofs.jobs import add_proof_job
from tallystick.services.books.queries.account_history import resolve_height
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.statement_periods import statement_period
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.statement_proofs import past_heights, prove
from tallystick.services.books.view_models import AsOf


def new_proof_limiter() -> ConcurrencyLimit:
    """Create the concurrency limit for generating account statements that include cryptographic
    proofs.
    """
    again = "Try again when one has finished."
    most = bounds.PROVEN_STATEMENTS_MAX
    return ConcurrencyLimit(1, most, "statements with proofs are in progress", again)


PROVING: web.AppKey[ConcurrencyLimit] = web.AppKey("proving", ConcurrencyLimit)


async def proven_statement(request: web.Request) -> web.Response:
    """Return a statement that can be verified offline. Verification detects any omitted entry."""
    parts, viewer = request.app[BOOKS], viewer_in(request)
    account = path_bytes(request, "account", 20)
    query = query_of(request, PERIOD | {MIN_HEIGHT})

    def begin(look: ReadSnapshot) -> tuple[int, int, AsOf]:
        first, last = heights_from(look, query, parts.zone)
        if "period" in query:
            require_readable_account(look, viewer, account)
            dated = statement_period(look, account, query["period"], parts.zone)
            first, last = dated.first_height, dated.last_height
            if last < first or last < look.as_of.height:
                first, last = past_heights(look, query["period"], parts.zone, account)
        return first, last, look.as_of

    first, last, as_of = await ask(request, begin)
    with request.app[PROVING].of(viewer.name, 1):
        found = await prove(parts.books, viewer, account, first, last)
        body = await asyncio.to_thread(statement_to_bytes, found)
    response = web.Response(body=body, content_type="application/json")
    set_freshness_headers(response, as_of)
    return response


def _heights(
    look: ReadSnapshot, account: bytes, query: Mapping[str, str], zone: ZoneInfo
) -> tuple[int, int]:
    """Return the first and last height of a past period. Raise `Refused` if it has not ended or
    contains no block.
    """
    if "period" in query:
        return past_heights(look, query["period"], zone, account)
    first, last = heights_from(look, query, zone)
    if not 1 <= first <= resolve_height(look, last):
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The period must contain at least one block, starting at height 1 or later.",
        )
    return first, last


async def keep_proofs(request: web.Request) -> web.Response:
    """Start storing state proofs for an account, so that its statements can be verified offline.

    If the query specifies a past period, also queue proof generation for that period.
    """
    parts = request.app[BOOKS]
    account = path_bytes(request, "account", 20)
    query = query_of(request, PERIOD | {MIN_HEIGHT})
    await ask(request, require_readable_account, viewer_in(request), account)
    database = parts.books.database
    made = None
    if PERIOD & query.keys():
        heights = await ask(request, _heights, account, query, parts.zone)
        wish = await database.keep(add_proof_job, account, *heights)
        made = schemas.ProofsMade.model_construct(
            first_height=wish.first, last_height=wish.last, reached=wish.reached, why=wish.why
        )
    await database.keep(enable_proofs, account, parts.now_ms())
    model = schemas.ProofsKept(account=account.hex(), kept=True, made=made)
    return web.Response(text=model.model_dump_json(), content_type="application/json")
