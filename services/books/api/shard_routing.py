"""Admits to a shard only the requests that it can answer as full books would.

A bank's or a customer's request is admitted if the shard has all that the token may see. A token
that may read everything is admitted only where the request names one of the shard's accounts or
banks. The default is to refuse, so a new route is safe without an entry here.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import web
from sqlalchemy import select

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BOOKS, viewer_in
from tallystick.services.books.api.query_parameters import account_from, min_height, number_from
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard_access import foreign_bank, require_bank, require_viewer
from tallystick.services.books.visibility import Viewer

SAME_ON_EVERY_SHARD: Final = frozenset(
    {"/v1/status", "/v1/clients", "/v1/genesis", "/metrics", "/v1/changes", "/v1/calendar"}
)
"""The authenticated paths that depend on no bank's payments."""
_INSTANCE_RECORDS: Final = ("/v1/access-log", "/access-log")
"""A supervisor's access log records their use of this instance."""
_WHOLE_TRANSACTION: Final = frozenset({"/v1/payments/{place}", "/v1/receipts/{place}"})
"""A shard stores a transaction with all its legs, or not at all."""


@dataclass(frozen=True, slots=True)
class Subject:
    """What a request is limited to. All fields are None for a request about the whole network."""

    account: bytes | None = None
    bank: int | None = None
    place: Place | None = None


def with_shard_refusal(routes: Sequence[Route]) -> tuple[Route, ...]:
    """Add WRONG_SHARD to the documented refusals of the routes that a shard may refuse."""
    return tuple(
        replace(each, refusals=(*each.refusals, RejectReason.WRONG_SHARD))
        if _depends_on_bank(each)
        else each
        for each in routes
    )


def with_shard_check(
    routes: Sequence[Route], handlers: Mapping[str, Handler]
) -> Mapping[str, Handler]:
    """Wrap the API's handlers so that a shard first checks whether it can answer."""
    checked = [each for each in routes if _depends_on_bank(each) and each.name in handlers]
    return {**handlers, **{each.name: _checked(each, handlers[each.name]) for each in checked}}


async def admit_page(books: Books, request: web.Request, viewer: Viewer) -> None:
    """Raise `Refused(WRONG_SHARD)` unless this instance has the data of a page."""
    if books.is_full or (viewer.everything and request.path.startswith(_INSTANCE_RECORDS)):
        return
    account = None
    with suppress(KeyError, Refused):
        account = parse_account(request.match_info["account"])
    await books.ask_any_format(lambda look: _admit(look, viewer, Subject(account)))


def _depends_on_bank(route: Route) -> bool:
    return route.scopes is not None and route.path not in SAME_ON_EVERY_SHARD


def _checked(route: Route, handler: Handler) -> Handler:
    async def answer(request: web.Request) -> web.StreamResponse:
        parts = request.app[BOOKS]
        if not parts.books.is_full:
            viewer = viewer_in(request)
            if not (viewer.everything and route.path.startswith(_INSTANCE_RECORDS)):
                subject = _subject(route, request)
                if subject.place is not None:
                    await parts.watch.ask(min_height(request), _admit, viewer, subject)
                else:  # routes for user data also work while an upgrade rebuilds the tables
                    await parts.books.ask_any_format(lambda look: _admit(look, viewer, subject))
        return await handler(request)

    return answer


def _subject(route: Route, request: web.Request) -> Subject:
    """Return what a request names. A malformed value names nothing."""
    given = {name: request.query.get(name, "").strip() for name, _ in route.query}
    with suppress(Refused):
        if account := request.match_info.get("account") or given.get("account"):
            return Subject(account=account_from(account))
        if bank := given.get("bank"):
            return Subject(bank=number_from(bank, "bank"))
        if route.path in _WHOLE_TRANSACTION:
            return Subject(place=parse_place(request.match_info["place"]))
    return Subject()


def _admit(look: ReadSnapshot, viewer: Viewer, subject: Subject) -> None:
    account = subject.account
    if account is not None and (viewer.everything or account in viewer.accounts):
        if (bank := foreign_bank(look, [account])) is not None:
            require_bank(look, bank)
    elif viewer.everything and subject.bank is not None:
        require_bank(look, subject.bank)
    elif not (viewer.everything and _is_stored(look, subject.place)):
        require_viewer(look, viewer)


def _is_stored(look: ReadSnapshot, place: Place | None) -> bool:
    if place is None:
        return False
    position = look.tables.payments.c.position
    stored = select(position).where(position == place.position).limit(1)
    return look.connection.scalar(stored) is not None
