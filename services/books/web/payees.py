"""Payee directory page: search, add, import and remove payees, and see who changed each entry and
when.

Users who may pay for the bank can change the directory (`read_submit_form`); the bank's other users
can only read it. Names are sent in request bodies, never in URLs, to keep them out of logs.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import payee_directory
from tallystick.services.books.payee_directory import DirectoryPayee
from tallystick.services.books.web.browser_signatures import read_submit_form
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.books.web.sessions import FORM
from tallystick.services.personal_data.payee_directory import AddPayeesResult
from tallystick.wallet.core.payee_file import FIELDS, parse_payees

ROWS: Final = 100
FAULTS_SHOWN: Final = 20


async def listed(visit: PageRequest) -> web.StreamResponse:
    """Render the payee directory, newest first.

    The query parameter `ended=yes` also includes replaced and removed entries.
    """
    return await _page(visit)


async def find(visit: PageRequest) -> web.StreamResponse:
    """Search the payee directory by name, IBAN or account number."""
    found = await visit.request.post()
    mark, text = str(found.get("mark", "")), str(found.get("text", "")).strip()
    if not visit.pages.sessions.is_ours(visit.request.cookies.get(FORM, ""), mark):
        raise Refused(RejectReason.FORBIDDEN, "This form did not come from this site.")
    if not text:
        return await _page(visit)
    (meant,) = await visit.ask(payee_directory.match_payees, [text])
    said = f"{text} {meant.fault}." if meant.fault and not meant.payees else ""
    return await _page(visit, text=text, found=meant.payees, faults=[said] if said else [])


async def add(visit: PageRequest) -> web.StreamResponse:
    """Add the payee entered in the form."""
    said = await read_submit_form(visit)
    typed = {name: said.get(name, "") for name in FIELDS}
    done = await _put(visit, [typed], said)
    faults = [f"{_LABELS[each.field]}: {each.sentence}." for each in done.wrong]
    return await _page(visit, typed=typed if faults else {}, faults=faults, done=done)


async def import_payee_file(visit: PageRequest) -> web.StreamResponse:
    """Import the payees from an uploaded file. If any row is invalid, import none."""
    said = await read_submit_form(visit)
    file = (await visit.request.post()).get("file")
    content = file.file.read() if isinstance(file, web.FileField) else b""
    payees = parse_payees(content, said.get("encoding", ""))
    faults = [str(fault) for fault in payees.faults]
    done = AddPayeesResult()
    if not faults and payees.lines:
        done = await _put(visit, [line.texts for line in payees.lines], said)
        lines = payees.lines
        faults = [
            str(payees.fault(lines[each.place].line, each.field, each.sentence))
            for each in done.wrong
        ]
    elif not faults:
        faults = ["the file has no payees below the header row"]
    return await _page(visit, faults=faults, done=done, warnings=payees.warnings)


async def remove(visit: PageRequest) -> web.StreamResponse:
    """Remove a payee from the directory. Past payments still show the payee's name."""
    said = await read_submit_form(visit)
    id_ = said.get("id", "")
    if len(id_) != 32 or not set(id_) <= set("0123456789abcdef"):
        raise Refused(RejectReason.BAD_REQUEST, "The payee ID is invalid.")
    await payee_directory.remove(
        visit.pages.books,
        visit.viewer,
        bytes.fromhex(id_),
        visit.now_ms,
        gateway_scope=visit.identity.gateway,
    )
    return await _page(visit, removed=True)


_LABELS: Final = {
    "name": "Name",
    "account": "Account",
    "iban": "IBAN",
    "bic": "BIC",
    "bank": "BIC",
    "number": "Account number",
}


async def _put(
    visit: PageRequest, typed: Sequence[Mapping[str, str]], said: dict[str, str]
) -> AddPayeesResult:
    books, viewer = visit.pages.books, visit.viewer
    return await payee_directory.put(
        books,
        viewer,
        typed,
        visit.now_ms,
        replace="replace" in said,
        gateway_scope=visit.identity.gateway,
    )


async def _page(
    visit: PageRequest,
    *,
    text: str = "",
    found: Sequence[DirectoryPayee] | None = None,
    typed: dict[str, str] | None = None,
    faults: Sequence[str] = (),
    done: AddPayeesResult | None = None,
    removed: bool = False,
    warnings: Sequence[str] = (),
) -> web.Response:
    """Render the payees page, with either the directory listing or search results.

    If `found` is given, it contains the results of the search for `text`.
    """
    ended, before = visit.field("ended") == "yes", visit.field("before")
    more = False
    if found is None:
        at = bytes.fromhex(before) if re.fullmatch("[0-9a-fA-F]{32}", before) else None
        found = await visit.ask(payee_directory.listed, at, ROWS + 1, ended=ended)
        more, found = len(found) > ROWS, found[:ROWS]
    lacks_scope = not visit.identity.gateway and await visit.ask(payee_directory.has_gateway)
    return visit.page(
        "payees.html",
        status=400 if faults else 200,
        text=text,
        payees=found,
        next=found[-1].entry.id.hex() if more else "",
        ended=ended,
        typed=dict.fromkeys(FIELDS, "") | (typed or {}),
        faults=faults[:FAULTS_SHOWN],
        faults_more=max(0, len(faults) - FAULTS_SHOWN),
        done=done,
        removed=removed,
        warnings=warnings,
        may_change=bool(visit.identity.token) and not lacks_scope,
    )
