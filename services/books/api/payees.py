"""HTTP handlers for a bank's payee directory."""

import re
from typing import Final

from aiohttp import web
from pydantic import BaseModel

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import PRINCIPAL, Handler
from tallystick.services.books import payee_directory
from tallystick.services.books.api import payees_schemas as schemas
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.request_bodies import body_of
from tallystick.services.books.api.schemas import Party
from tallystick.services.books.api.user_data_schemas import Removed
from tallystick.services.books.payee_directory import Known
from tallystick.services.personal_data.payee_directory import LISTED_MAX

CHANGES: Final = frozenset({Scope.SUBMIT, Scope.READ_OWN})
"""Scopes that are all required to change a directory. The caller must be allowed to pay for the
bank and to see its payments.
"""
_ID: Final = re.compile("[0-9a-fA-F]{32}")


async def listed(request: web.Request) -> web.Response:
    """Return one page of the bank's payee directory."""
    before, ended = request.query.get("older_than"), request.query.get("ended", "false")
    if ended not in ("true", "false"):
        raise Refused(RejectReason.BAD_REQUEST, "ended must be true or false.")
    older_than = None if before is None else _id(before)
    viewer = viewer_in(request)
    found = await ask(
        request, payee_directory.listed, viewer, older_than, LISTED_MAX, ended=ended == "true"
    )
    more = found[-1].entry.id.hex() if len(found) == LISTED_MAX else None
    return _answer(schemas.Payees(payees=[_payee(each) for each in found], next=more))


async def find(request: web.Request) -> web.Response:
    """Look up payees by name, IBAN or account number."""
    texts = (await body_of(request, schemas.WantedPayees)).texts
    viewer = viewer_in(request)
    found = [
        schemas.MeantPayees(payees=[_payee(one) for one in each.payees], fault=each.fault)
        for each in await ask(request, payee_directory.meant, viewer, texts)
    ]
    return _answer(schemas.FoundPayees(found=found))


async def add(request: web.Request) -> web.Response:
    """Add payees to the bank's directory. If any is invalid, add none."""
    _check_may_change(request)
    body, parts = await body_of(request, schemas.NewPayees), request.app[BOOKS]
    typed = [each.model_dump() for each in body.payees]
    done = await payee_directory.put(
        parts.books,
        viewer_in(request),
        typed,
        parts.now_ms(),
        replace=body.replace,
        check=body.check,
        gateway_scope=Scope.GATEWAY in request[PRINCIPAL].scopes,
    )
    wrong = [
        schemas.WrongPayee(place=each.place, field=each.field, sentence=each.sentence)
        for each in done.wrong
    ]
    return _answer(
        schemas.AddedPayees(added=done.added, known=done.known, replaced=done.replaced, wrong=wrong)
    )


async def remove(request: web.Request) -> web.Response:
    """Remove a payee from the bank's directory."""
    _check_may_change(request)
    parts, id_ = request.app[BOOKS], _id(request.match_info["payee"])
    viewer, scoped = viewer_in(request), Scope.GATEWAY in request[PRINCIPAL].scopes
    await payee_directory.remove(parts.books, viewer, id_, parts.now_ms(), gateway_scope=scoped)
    return _answer(Removed(removed=True))


PAYEES_HANDLERS: Final[dict[str, Handler]] = {
    "payees": listed,
    "find_payees": find,
    "add_payees": add,
    "remove_payee": remove,
}


def _check_may_change(request: web.Request) -> None:
    if not request[PRINCIPAL].scopes >= CHANGES:
        raise Refused(
            RejectReason.FORBIDDEN,
            "Changing payees requires the scopes submit and read:own, because it affects "
            "where payments go.",
        )


def _id(text: str) -> bytes:
    if not _ID.fullmatch(text):
        raise Refused(RejectReason.BAD_REQUEST, "A payee id must be 32 hex digits.")
    return bytes.fromhex(text)


def _payee(known: Known) -> schemas.Payee:
    entry, payee, party = known.entry, known.entry.payee, known.party
    return schemas.Payee(
        id=entry.id.hex(),
        name=payee.name,
        party=Party(account=party.account.hex(), participant=party.participant, bank=party.bank),
        iban=payee.iban,
        bic=payee.bic,
        number=payee.number,
        author=entry.author,
        added_ms=entry.added_ms,
        ended_by=entry.ended_by,
        ended_ms=entry.ended_ms,
    )


def _answer(model: BaseModel) -> web.Response:
    return web.Response(text=model.model_dump_json(), content_type="application/json")
