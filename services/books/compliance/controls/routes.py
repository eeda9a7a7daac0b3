"""Routes and handlers for limit rows, restrictions, customers and the replay of a limit change."""

from collections.abc import Callable
from typing import Annotated, Final, TypeVar

from aiohttp import web
from msgspec.structs import asdict
from pydantic import StringConstraints

from tallystick.common.errors import require_present
from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.wire.bounds import TRANSACTION_BYTES_MAX
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.transactions import Change, ChangePolicy
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.schemas import Model
from tallystick.services.books.api.dependencies import (
    get_viewer,
    has_compliance_scope,
    read_as_viewer,
    run_query,
)
from tallystick.services.books.api.query_parameters import parse_account_param, parse_int_param
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    ASSET_PARAM,
    INSTITUTIONS,
    LIMIT_PARAM,
    MIN_HEIGHT_PARAM,
    OFFICERS,
    READERS,
    SEARCH_REFUSALS,
)
from tallystick.services.books.api.serializers import build_document
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.compliance.controls import documents
from tallystick.services.compliance import restrictions
from tallystick.services.compliance.limits.incoming_findings import list_incoming_findings
from tallystick.services.compliance.limits.limit_replay import Difference, replay_change
from tallystick.services.compliance.restrictions import find_customer
from tallystick.services.compliance.unexplained_blocks import compare_blocks_with_hits
from tallystick.services.database.cursor import parse_position
from tallystick.services.database.queries import limit_rows
from tallystick.services.database.queries.limit_findings import flag_names, serialize_limit_finding
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Page
from tallystick.services.database.visibility import Viewer, require_officer

T = TypeVar("T")


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)
_BANK_PARAMS: Final = {
    "bank": "Return only the results for the bank with this number.",
    "before": "Return only changes before this position.",
    **LIMIT_PARAM,
    **MIN_HEIGHT_PARAM,
}
_ACCOUNT_PARAMS: Final = {
    "account": "Return only the results that apply to this account.",
    **_BANK_PARAMS,
}


class LimitReplayRequest(Model):
    """A proposed change to the limits."""

    change: Annotated[str, StringConstraints(max_length=2 * TRANSACTION_BYTES_MAX)]
    """An encoded `Change` or `ChangePolicy` in hex. It need not be signed."""
    days: int = 30


@ROUTES.add("limits", "GET /v1/limits", READERS, query=ASSET_PARAM | _ACCOUNT_PARAMS)
async def list_limits(request: web.Request) -> documents.LimitSets:
    """List the active limits that you have access to."""
    return _serialize_limit_sets(await _read_page(request, limit_rows.list_active_limit_sets))


@ROUTES.add(
    "limit_changes", "GET /v1/limits/changes", INSTITUTIONS, query=ASSET_PARAM | _ACCOUNT_PARAMS
)
async def list_limit_changes(request: web.Request) -> documents.LimitSets:
    """List the changes to limits."""
    return _serialize_limit_sets(await _read_page(request, limit_rows.list_limit_set_changes))


@ROUTES.add(
    "bank_role_changes",
    "GET /v1/bank-roles/changes",
    INSTITUTIONS,
    query=_BANK_PARAMS,
    refusals=SEARCH_REFUSALS,
)
async def list_bank_role_changes(request: web.Request) -> documents.BankRoleChanges:
    """List the changes to bank roles."""
    page = await _read_page(request, limit_rows.list_bank_role_changes)
    return build_document(documents.BankRoleChanges, page, changes=page.lines)


@ROUTES.add("restrictions", "GET /v1/restrictions", INSTITUTIONS, query=_ACCOUNT_PARAMS)
async def list_restrictions(request: web.Request) -> documents.Restrictions:
    """List the active restrictions."""
    return _serialize_restrictions(await _read_page(request, restrictions.list_active_restrictions))


@ROUTES.add(
    "restriction_changes", "GET /v1/restrictions/changes", INSTITUTIONS, query=_ACCOUNT_PARAMS
)
async def list_restriction_changes(request: web.Request) -> documents.Restrictions:
    """List the changes to restrictions."""
    return _serialize_restrictions(await _read_page(request, restrictions.list_restriction_history))


@ROUTES.add(
    "unexplained_blocks", "GET /v1/restrictions/unexplained", OFFICERS, query=_ACCOUNT_PARAMS
)
async def list_compared_blocks(request: web.Request) -> documents.ComparedBlocks:
    """List your bank's blocked amounts, each with the amount that a stored hit explains.
    The token must also have the `read:own` scope.
    """
    officer = require_officer(get_viewer(request), compliance=has_compliance_scope(request))
    page = await _read_page(
        request, lambda snapshot, _, query: compare_blocks_with_hits(snapshot, officer, query)
    )
    blocks = (
        build_document(documents.ComparedBlock, line, block=_serialize_restriction(line.block))
        for line in page.lines
    )
    return build_document(documents.ComparedBlocks, page, blocks=blocks)


@ROUTES.add(
    "incoming_findings",
    "GET /v1/incoming-findings",
    INSTITUTIONS,
    query={
        "account": "Return only the findings on payments to this account.",
        "bank": "Return only the findings at the bank with this number.",
        "before": "The `next` value of the previous page.",
        **ASSET_PARAM,
        **LIMIT_PARAM,
        **MIN_HEIGHT_PARAM,
    },
)
async def get_incoming_findings(request: web.Request) -> documents.IncomingFindings:
    """List the incoming payments that were reported or rejected under a payee's limits."""
    page = await _read_page(request, list_incoming_findings)
    findings = [
        build_document(
            documents.IncomingFinding, line, finding=serialize_limit_finding(line.finding)
        )
        for line in page.lines
    ]
    return build_document(documents.IncomingFindings, page, findings=findings)


@ROUTES.add("customer", "GET /v1/accounts/{account}/customer", INSTITUTIONS, query=MIN_HEIGHT_PARAM)
async def get_customer(request: web.Request) -> documents.Customer:
    """Get the customer that an account belongs to, with all of their accounts."""
    account = parse_path_bytes(request, "account", 20)

    def load_customer(snapshot: ReadSnapshot, viewer: Viewer) -> documents.Customer:
        require_readable_account(snapshot, viewer, account)
        customer = find_customer(snapshot, viewer, account)
        accounts = customer.accounts if customer else (account,)
        pseudonym = customer.pseudonym if customer else None
        return build_document(documents.Customer, snapshot, customer=pseudonym, accounts=accounts)

    return await run_query(request, load_customer, get_viewer(request))


@ROUTES.add(
    "limit_replay",
    "POST /v1/limits/replay",
    INSTITUTIONS,
    request=LimitReplayRequest,
    query=MIN_HEIGHT_PARAM,
    refusals=SEARCH_REFUSALS,
)
async def replay_limit_change(request: web.Request) -> documents.LimitReplay:
    """Replay past payments under a proposed change to limits or tiers."""
    body = await parse_json_body(request, LimitReplayRequest)
    change = _decode_change(body.change)
    with request.app[EXPORTS].reserve(get_viewer(request).name, 1):
        replay, as_of = await read_as_viewer(request, replay_change, change, body.days)
    return build_document(
        documents.LimitReplay,
        replay,
        not_replayed=[
            documents.LimitReplayOmission(measure=name, payments=count)
            for name, count in replay.not_replayed
        ],
        totals=[
            build_document(
                documents.LimitReplayTotal,
                total,
                before=DECISIONS[total.before],
                after=DECISIONS[total.after],
            )
            for total in replay.totals
        ],
        differences=map(_serialize_difference, replay.differences),
        as_of=as_of,
    )


async def _read_page(
    request: web.Request, find_page: Callable[[ReadSnapshot, Viewer, ControlQuery], T]
) -> T:
    """Run a list query with the request's filters."""
    query = request[QUERY]
    filters = ControlQuery(
        account=parse_account_param(query["account"], "account") if "account" in query else None,
        bank=parse_int_param(query["bank"], "bank") if "bank" in query else None,
        asset=query["asset"].upper() if "asset" in query else None,
        before=parse_position(query["before"]) if "before" in query else None,
        limit=parse_int_param(query.get("limit", "50"), "limit"),
    )
    return await run_query(request, find_page, get_viewer(request), filters)


def _decode_change(text: str) -> ChangePolicy:
    try:
        change = TRANSACTION.decode(bytes.fromhex(text))
    except (ValueError, Refused):
        change = None
    if isinstance(change, Change):
        return ChangePolicy(**asdict(change), for_bank=False, limit_sets=())
    if not isinstance(change, ChangePolicy):
        raise bad_request_error("change must be an encoded Change or ChangePolicy, in hex.")
    return change


def _serialize_difference(difference: Difference) -> documents.LimitReplayDifference:
    old_result, new_result = difference.before, difference.after
    deciding_result = new_result if new_result.action else old_result
    finding = require_present(deciding_result.finding, "a row acted without a finding")
    return build_document(
        documents.LimitReplayDifference,
        difference.payment,
        asset=require_present(difference.payment.asset, "a replayed payment has no asset"),
        amount_minor=difference.amount_minor,
        before=DECISIONS[old_result.action],
        after=DECISIONS[new_result.action],
        may_wait=difference.may_wait,
        account=deciding_result.account,
        finding=serialize_limit_finding(finding),
    )


def _serialize_limit_row(row: LimitRow) -> documents.LimitRow:
    measure = MEASURES[row.measure]
    return build_document(
        documents.LimitRow,
        row,
        measure=measure.name,
        unit=measure.unit.name.lower(),
        period=Period(row.period).name.lower(),
        action=DECISIONS[row.action],
        if_missing=DECISIONS[row.if_missing],
    )


def _serialize_limit_set(limit_set: limit_rows.IndexedLimitSet) -> documents.LimitSet:
    change_document = None
    if (change := limit_set.change) is not None:
        rows_before = map(_serialize_limit_row, change.rows_before)
        change_document = build_document(
            documents.LimitSetChange, change, signed_by=change.actor, rows_before=rows_before
        )
    return build_document(
        documents.LimitSet,
        limit_set,
        source=limit_set.source.name.lower(),
        rows=map(_serialize_limit_row, limit_set.rows),
        change=change_document,
    )


def _serialize_restriction(restriction: restrictions.IndexedRestriction) -> documents.Restriction:
    return build_document(
        documents.Restriction,
        restriction,
        cause=restriction.cause.value,
        signed_by=restriction.actor,
        flags=flag_names(restriction.flags),
        flags_before=flag_names(restriction.flags_before),
    )


def _serialize_limit_sets(page: Page[limit_rows.IndexedLimitSet]) -> documents.LimitSets:
    return build_document(documents.LimitSets, page, sets=map(_serialize_limit_set, page.lines))


def _serialize_restrictions(page: Page[restrictions.IndexedRestriction]) -> documents.Restrictions:
    entries = map(_serialize_restriction, page.lines)
    return build_document(documents.Restrictions, page, restrictions=entries)
