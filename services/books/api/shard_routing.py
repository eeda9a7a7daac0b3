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
from tallystick.services.books.api.dependencies import BOOKS, get_viewer
from tallystick.services.books.api.query_parameters import (
    parse_account_param,
    parse_int_param,
    parse_min_height,
)
from tallystick.services.books.database.cursor import LedgerPosition, parse_position
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.database.shard_access import (
    find_foreign_bank,
    require_bank,
    require_viewer_on_shard,
)
from tallystick.services.books.database.visibility import Viewer

SHARD_INDEPENDENT_PATHS: Final = frozenset(
    {"/v1/status", "/v1/clients", "/v1/genesis", "/metrics", "/v1/changes", "/v1/calendar"}
)
"""The authenticated paths that depend on no bank's payments."""
_INSTANCE_LOCAL_PATHS: Final = ("/v1/access-log", "/access-log")
"""A supervisor's access log records their use of this instance."""
_TRANSACTION_PATHS: Final = frozenset({"/v1/payments/{place}", "/v1/receipts/{place}"})
"""A shard stores a transaction with all its legs, or not at all."""


@dataclass(frozen=True, slots=True)
class Subject:
    """What a request is limited to. All fields are None for a request about the whole network."""

    account: bytes | None = None
    bank: int | None = None
    place: LedgerPosition | None = None


def document_wrong_shard_error(routes: Sequence[Route]) -> tuple[Route, ...]:
    """Add WRONG_SHARD to the documented refusals of the routes that a shard may refuse."""
    return tuple(
        replace(route, refusals=(*route.refusals, RejectReason.WRONG_SHARD))
        if _depends_on_bank(route)
        else route
        for route in routes
    )


def with_shard_check(
    routes: Sequence[Route], handlers: Mapping[str, Handler]
) -> Mapping[str, Handler]:
    """Wrap the API's handlers so that a shard first checks whether it can answer."""
    checked_handlers = dict(handlers)
    for route in routes:
        if _depends_on_bank(route) and route.name in handlers:
            checked_handlers[route.name] = _wrap_with_shard_check(route, handlers[route.name])
    return checked_handlers


async def require_page_on_shard(books: Books, request: web.Request, viewer: Viewer) -> None:
    """Raise `Refused(WRONG_SHARD)` unless this instance has the data of a page."""
    if books.is_full or (viewer.everything and request.path.startswith(_INSTANCE_LOCAL_PATHS)):
        return
    account = None
    with suppress(KeyError, Refused):
        account = parse_account(request.match_info["account"])
    await books.run_query_on_any_schema(
        lambda snapshot: _require_on_shard(snapshot, viewer, Subject(account))
    )


def _depends_on_bank(route: Route) -> bool:
    return route.scopes is not None and route.path not in SHARD_INDEPENDENT_PATHS


def _wrap_with_shard_check(route: Route, handler: Handler) -> Handler:
    """Return a handler that first refuses requests for data that this shard does not have."""

    async def handle(request: web.Request) -> web.StreamResponse:
        deps = request.app[BOOKS]
        if not deps.books.is_full:
            viewer = get_viewer(request)
            is_exempt = viewer.everything and route.path.startswith(_INSTANCE_LOCAL_PATHS)
            if not is_exempt:
                subject = _parse_request_subject(route, request)
                if subject.place is not None:
                    await deps.block_watcher.run_query_at_height(
                        parse_min_height(request), _require_on_shard, viewer, subject
                    )
                else:  # routes for user data also work while an upgrade rebuilds the tables
                    await deps.books.run_query_on_any_schema(
                        lambda snapshot: _require_on_shard(snapshot, viewer, subject)
                    )
        return await handler(request)

    return handle


def _parse_request_subject(route: Route, request: web.Request) -> Subject:
    """Return what a request names. A malformed value names nothing."""
    params = {name: request.query.get(name, "").strip() for name, _ in route.query}
    with suppress(Refused):
        if account := request.match_info.get("account") or params.get("account"):
            return Subject(account=parse_account_param(account))
        if bank := params.get("bank"):
            return Subject(bank=parse_int_param(bank, "bank"))
        if route.path in _TRANSACTION_PATHS:
            return Subject(place=parse_position(request.match_info["place"]))
    return Subject()


def _require_on_shard(snapshot: ReadSnapshot, viewer: Viewer, subject: Subject) -> None:
    account = subject.account
    if account is not None and (viewer.everything or account in viewer.accounts):
        if (bank := find_foreign_bank(snapshot, [account])) is not None:
            require_bank(snapshot, bank)
    elif viewer.everything and subject.bank is not None:
        require_bank(snapshot, subject.bank)
    elif not (viewer.everything and _has_payment_at(snapshot, subject.place)):
        require_viewer_on_shard(snapshot, viewer)


def _has_payment_at(snapshot: ReadSnapshot, location: LedgerPosition | None) -> bool:
    if location is None:
        return False
    position = snapshot.tables.payments.c.position
    query = select(position).where(position == location.position).limit(1)
    return snapshot.connection.scalar(query) is not None
