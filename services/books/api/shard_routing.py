"""Admits to a shard only the requests that it can answer as full books would.

A bank's or a customer's request is admitted if the shard has all that the token may see. A token
that may read everything is admitted only where the request names one of the shard's accounts or
banks. The default is to refuse, so a new route is safe without declaring a `ShardScope`.

An instance that one bank runs for itself (`owner_bank`) also refuses other banks' writes.
"""

from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto

from aiohttp import hdrs, web
from sqlalchemy import select

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BOOKS, get_viewer
from tallystick.services.books.api.query_parameters import (
    parse_account_param,
    parse_int_param,
    parse_min_height,
)
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard_access import (
    find_foreign_bank,
    require_bank,
    require_viewer_on_shard,
)
from tallystick.services.database.visibility import Viewer


class ShardScope(Enum):
    """The data that a route or page depends on."""

    BANK = auto()
    TRANSACTION = auto()
    """The transaction at `{place}`. A shard stores it with all its legs, or not at all."""
    INSTANCE = auto()
    """For a supervisor, only this instance's own records, such as their access log."""
    NETWORK = auto()
    """No bank's payments."""


@dataclass(frozen=True, slots=True)
class Subject:
    """What a request is limited to. All fields are None for a request about the whole network."""

    account: bytes | None = None
    bank: int | None = None
    place: LedgerPosition | None = None


async def require_page_on_shard(
    books: Books, request: web.Request, viewer: Viewer, scope: ShardScope
) -> None:
    """Raise `Refused(WRONG_SHARD)` unless this instance has the data of a page."""
    if request.method == hdrs.METH_POST:
        _require_own_instance(books, viewer)
    if books.is_full or (viewer.everything and scope is ShardScope.INSTANCE):
        return
    account = None
    with suppress(KeyError, Refused):
        account = parse_account(request.match_info["account"])
    await books.run_query_on_any_schema(
        lambda snapshot: _require_on_shard(snapshot, viewer, Subject(account))
    )


async def require_route_on_shard(request: web.Request, route: Route, scope: ShardScope) -> None:
    """Raise `Refused(WRONG_SHARD)` unless this instance has the data of an API request."""
    deps = request.app[BOOKS]
    if route.request is not None:
        _require_own_instance(deps.books, get_viewer(request))
    if deps.books.is_full:
        return
    viewer = get_viewer(request)
    if viewer.everything and scope is ShardScope.INSTANCE:
        return
    subject = _parse_request_subject(request, route, scope)
    if subject.place is not None:
        await deps.block_watcher.run_query_at_height(
            parse_min_height(request), _require_on_shard, viewer, subject
        )
    else:  # routes for user data also work while an upgrade rebuilds the tables
        await deps.books.run_query_on_any_schema(
            lambda snapshot: _require_on_shard(snapshot, viewer, subject)
        )


def _require_own_instance(books: Books, viewer: Viewer) -> None:
    bank = None if viewer.everything else viewer.participant
    if books.owner_bank is not None and bank not in (None, books.owner_bank):
        owner = Banks.of(books.genesis).name_of(books.owner_bank)
        raise Refused(
            RejectReason.WRONG_SHARD,
            f"This books instance belongs to {owner}, and stores no other bank's data. Use your "
            "own bank's books service.",
            bank=bank,
        )


def _parse_request_subject(request: web.Request, route: Route, scope: ShardScope) -> Subject:
    """Return what a request names. A malformed value names nothing."""
    params = {name: request.query.get(name, "").strip() for name in route.query}
    with suppress(Refused):
        if account := request.match_info.get("account") or params.get("account"):
            return Subject(account=parse_account_param(account))
        if bank := params.get("bank"):
            return Subject(bank=parse_int_param(bank, "bank"))
        if scope is ShardScope.TRANSACTION:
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
