"""HTTP handler for the history of governance changes to limits, tiers, assets, roles and banks."""

from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import bad_request_error
from tallystick.services.books.api import schemas, serializers
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.query_parameters import parse_account_param, parse_int_param
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    BEFORE_PARAM,
    MIN_HEIGHT_PARAM,
    READERS,
)
from tallystick.services.books.api.serializers import serialize_as_of
from tallystick.services.books.api.shard_routing import ShardScope
from tallystick.services.database.cursor import parse_position
from tallystick.services.database.queries import governance_changes
from tallystick.services.database.queries.governance_changes import ChangeQuery
from tallystick.services.database.view_models import ChangeKind, Decision, Party, SignedChange

ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)


@ROUTES.add(
    "changes",
    "GET /v1/changes",
    READERS,
    query={
        "kind": "limit, tier, asset or role.",
        "asset": "An asset code, such as USD. Returns changes to the asset and its limits.",
        "account": "Return the tier changes of this account.",
        **BEFORE_PARAM,
        "limit": "Page size, 1 to 100. Default: 50.",
        **MIN_HEIGHT_PARAM,
    },
    shard=ShardScope.NETWORK,
)
async def list_governance_changes(request: web.Request) -> schemas.Changes:
    """List changes to limits, tiers, assets and roles, newest first, with the signer, old and new
    values, and effective block.
    """
    query = request[QUERY]
    kind = query.get("kind")
    if kind is not None and kind not in set(ChangeKind):
        raise bad_request_error(f"kind must be one of {', '.join(ChangeKind)}.")
    change_query = ChangeQuery(
        kind=None if kind is None else ChangeKind(kind),
        asset=query["asset"].upper() if "asset" in query else None,
        account=parse_account_param(query["account"]) if "account" in query else None,
        before=parse_position(query["before"]) if "before" in query else None,
        limit=parse_int_param(query.get("limit", "50"), "limit"),
    )
    page = await run_query(
        request, governance_changes.list_governance_changes, get_viewer(request), change_query
    )
    return schemas.Changes.model_construct(
        changes=[_serialize_change(change) for change in page.lines],
        next=serializers.format_position(page.next),
        as_of=serialize_as_of(page.as_of),
    )


def _serialize_change(change: SignedChange) -> schemas.SignedChange:
    party = change.account
    return schemas.SignedChange(
        place=str(change.place),
        time_ms=change.time_ms,
        account=serializers.serialize_party_model(party),
        keys=[key.hex() for key in change.keys],
        id=change.id.hex(),
        decisions=[_serialize_decision(decision) for decision in change.decisions],
    )


def _serialize_decision(decision: Decision) -> schemas.Decision:
    is_limit = decision.kind is ChangeKind.LIMIT
    asset = decision.asset
    setting = decision.setting
    old_value = _format_decision_value(decision, decision.before, decision.holder_before)
    new_value = _format_decision_value(decision, decision.after, decision.holder) or ""
    return schemas.Decision(
        kind=decision.kind.value,
        from_height=decision.since_height,
        asset=None if asset is None else asset.code,
        exponent=None if asset is None or setting else asset.exponent,
        rule=f"R{decision.rule:02}" if is_limit else None,
        tier=decision.tier if is_limit else None,
        account=None if decision.account is None else decision.account.account.hex(),
        role=decision.role or None,
        before=setting.before if setting else old_value,
        after=setting.after if setting else new_value,
        setting=f"{setting.subject}: {setting.name}" if setting else None,
    )


def _format_decision_value(
    decision: Decision, number: int | None, holder: Party | None
) -> str | None:
    if decision.kind is ChangeKind.ROLE:
        return None if holder is None else holder.account.hex()
    return None if number is None else str(number)
