"""Statements with proofs for past periods: the page that requests the proofs, and the download."""

import asyncio
from dataclasses import dataclass

from aiohttp import hdrs, web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.proofs.statement_file import statement_to_bytes
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.api.statement_proofs import PROVING
from tallystick.services.books.historical_proofs.jobs import ProofJob, add_proof_job, find_proof_job
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.statement_proofs import has_proofs, past_heights, prove
from tallystick.services.books.view_models import AsOf
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.sessions import FORM


@dataclass(frozen=True, slots=True)
class Proofs:
    """Progress of proof generation for a period."""

    first: int
    last: int
    are_there: bool
    wish: ProofJob | None


async def shown(visit: PageRequest) -> web.StreamResponse:
    """Render the status of a period's proofs: ready, in progress or not yet requested."""
    account, period = parse_account(visit.request.match_info["account"]), visit.field("period")
    as_of, proofs = await visit.ask(_proofs, account, period, visit)
    path = f"/accounts/{account.hex()}/statement"
    return visit.page("proofs.html", as_of, proofs=proofs, account=account, path=path, text=period)


def _proofs(
    look: ReadSnapshot, viewer: Viewer, account: bytes, period: str, visit: PageRequest
) -> tuple[AsOf, Proofs]:
    require_readable_account(look, viewer, account)
    first, last = past_heights(look, period, visit.pages.zone.info, account)
    there = has_proofs(look, viewer, account, first, last)
    return look.as_of, Proofs(
        first, last, there, find_proof_job(look.connection, account, first, last)
    )


async def request_proofs(visit: PageRequest) -> web.StreamResponse:
    """Queue proof generation for the period, then redirect to the status page."""
    account, period = parse_account(visit.request.match_info["account"]), visit.field("period")
    said = await visit.request.post()
    if not visit.pages.sessions.is_ours(visit.request.cookies.get(FORM, ""), str(said.get("mark"))):
        raise Refused(
            RejectReason.FORBIDDEN, "This form has expired or did not come from this site."
        )
    _, proofs = await visit.ask(_proofs, account, period, visit)
    database = visit.pages.books.database
    wish = await database.keep(add_proof_job, account, proofs.first, proofs.last)
    if wish.why:  # the user has seen the earlier failure, so retry
        await database.keep(add_proof_job, account, proofs.first, proofs.last)
    return web.Response(status=303, headers={hdrs.LOCATION: visit.request.path_qs})


async def file(visit: PageRequest) -> web.StreamResponse:
    """Send the statement with its proofs as a download."""
    account, period = parse_account(visit.request.match_info["account"]), visit.field("period")
    _, proofs = await visit.ask(_proofs, account, period, visit)
    with visit.request.app[PROVING].of(visit.viewer.name, 1):
        found = await prove(visit.pages.books, visit.viewer, account, proofs.first, proofs.last)
    name = f'attachment; filename="statement-{account.hex()[:12]}-{period}-proven.json"'
    return web.Response(
        body=await asyncio.to_thread(statement_to_bytes, found),
        content_type="application/json",
        headers={hdrs.CONTENT_DISPOSITION: name},
    )
