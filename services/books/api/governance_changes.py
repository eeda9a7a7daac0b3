"""HTTP handler for the history of governance changes to limits, tiers, assets and roles."""

from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import queries
from tallystick.services.books.api import schemas, serializers
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    account_from,
    number_from,
    query_of,
)
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.view_models import ChangeKind, Decision, Party, SignedChange

_KNOWN: Final = frozenset({"kind", "asset", "account", "before", "limit", MIN_HEIGHT})


async def changes(request: web.Request) -> web.Response:
    """Return one page of governance changes that match the query's filters."""
    query = query_of(request, _KNOWN)
    kind = query.get("kind")
    if kind is not None and kind not in set(ChangeKind):
        raise Refused(RejectReason.BAD_REQUEST, f"kind must be one of {', '.join(ChangeKind)}.")
    wanted = queries.ChangeQuery(
        kind=None if kind is None else ChangeKind(kind),
        asset=query["asset"].upper() if "asset" in query else None,
        account=account_from(query["account"]) if "account" in query else None,
        before=parse_place(query["before"]) if "before" in query else None,
        limit=number_from(query.get("limit", "50"), "limit"),
    )
    page = await ask(request, queries.governance_changes_page, viewer_in(request), wanted)
    model = schemas.Changes.model_construct(
        changes=[_signed(each) for each in page.lines], next=serializers.place_of(page.next)
    )
    return etag_response(request, model, page.as_of)


def _signed(change: SignedChange) -> schemas.SignedChange:
    party = change.account
    return schemas.SignedChange(
        place=str(change.place),
        time_ms=change.time_ms,
        account=schemas.Party(
            account=party.account.hex(), participant=party.participant, bank=party.bank
        ),
        keys=[key.hex() for key in change.keys],
        id=change.id.hex(),
        decisions=[_decision(each) for each in change.decisions],
    )


def _decision(each: Decision) -> schemas.Decision:
    limit, asset = each.kind is ChangeKind.LIMIT, each.asset
    return schemas.Decision(
        kind=each.kind.value,
        from_height=each.since_height,
        asset=None if asset is None else asset.code,
        exponent=None if asset is None else asset.exponent,
        rule=f"R{each.rule:02}" if limit else None,
        tier=each.tier if limit else None,
        account=None if each.account is None else each.account.account.hex(),
        role=each.role or None,
        before=_value(each, each.before, each.holder_before),
        after=_value(each, each.after, each.holder) or "",
    )


def _value(each: Decision, number: int | None, holder: Party | None) -> str | None:
    if each.kind is ChangeKind.ROLE:
        return None if holder is None else holder.account.hex()
    return None if number is None else str(number)
