"""Routes and handlers for limit rows, restrictions, customers and the replay of a limit change."""

from collections.abc import Callable
from typing import Final, TypeVar

from aiohttp import web
from msgspec.structs import asdict

from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.wire.errors import Refused, require_present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, ChangePolicy
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.services.books.api.dependencies import get_viewer, read_as_viewer, run_query
from tallystick.services.books.api.query_parameters import (
    parse_account_param,
    parse_int_param,
)
from tallystick.services.books.api.request_bodies import parse_json_body
from tallystick.services.books.api.route_table import QUERY, BooksRouteTable
from tallystick.services.books.api.route_terms import (
    ACCOUNT_REFUSALS,
    ASSET_PARAM,
    INSTITUTIONS,
    LIMIT_PARAM,
    MIN_HEIGHT_PARAM,
    READERS,
    SEARCH_REFUSALS,
)
from tallystick.services.books.api.serializers import (
    format_position,
    serialize_optional_party,
    serialize_party,
)
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.compliance.controls import documents, schemas
from tallystick.services.books.compliance.controls.incoming_findings import list_incoming_findings
from tallystick.services.books.compliance.controls.limit_replay import Difference, replay_change
from tallystick.services.books.compliance.restrictions import queries as restrictions
from tallystick.services.books.compliance.restrictions.customers import find_customer
from tallystick.services.books.database.cursor import parse_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import Page
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries import limit_rows
from tallystick.services.books.queries.limit_findings import flag_names, serialize_limit_finding
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.versions import ControlQuery

T = TypeVar("T")


ROUTES: Final = BooksRouteTable(has_etags=True, refusals=ACCOUNT_REFUSALS)
_BANK_PARAMS: Final = {
    "bank": "Return only what applies at the bank with this number.",
    "before": "Return only changes before this position.",
    **LIMIT_PARAM,
    **MIN_HEIGHT_PARAM,
}
_ACCOUNT_PARAMS: Final = {"account": "Return only what applies to this account.", **_BANK_PARAMS}


@ROUTES.add("limits", "GET /v1/limits", READERS, query=ASSET_PARAM | _ACCOUNT_PARAMS)
async def list_limits(request: web.Request) -> documents.LimitSets:
    """List the limit rows in force that you may see."""
    return _serialize_limit_sets(await _read_page(request, limit_rows.list_active_limit_sets))


@ROUTES.add(
    "limit_changes", "GET /v1/limits/changes", INSTITUTIONS, query=ASSET_PARAM | _ACCOUNT_PARAMS
)
async def list_limit_changes(request: web.Request) -> documents.LimitSets:
    """List the changes to limit rows."""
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
    return _serialize_role_changes(await _read_page(request, limit_rows.list_bank_role_changes))


@ROUTES.add("restrictions", "GET /v1/restrictions", INSTITUTIONS, query=_ACCOUNT_PARAMS)
async def list_restrictions(request: web.Request) -> documents.Restrictions:
    """List the restrictions in force."""
    return _serialize_restrictions(await _read_page(request, restrictions.list_active_restrictions))


@ROUTES.add(
    "restriction_changes", "GET /v1/restrictions/changes", INSTITUTIONS, query=_ACCOUNT_PARAMS
)
async def list_restriction_changes(request: web.Request) -> documents.Restrictions:
    """List the changes to restrictions."""
    return _serialize_restrictions(await _read_page(request, restrictions.list_restriction_history))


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
    """List the incoming payments that a payee's limit row reported or rejected."""
    page = await _read_page(request, list_incoming_findings)
    findings = [
        documents.IncomingFinding(
            height=finding.height,
            time_ms=finding.time_ms,
            participant=finding.participant,
            bank=finding.bank,
            account=finding.account.hex(),
            digest=finding.digest.hex(),
            place=format_position(finding.place),
            asset=finding.asset.code,
            exponent=finding.asset.exponent,
            amount_minor=str(finding.amount_minor),
            finding=serialize_limit_finding(finding.finding),
        )
        for finding in page.lines
    ]
    return documents.IncomingFindings(
        findings=findings,
        next=format_position(page.next),
        complete_through=page.complete_through,
        as_of=page.as_of,
    )


@ROUTES.add("customer", "GET /v1/accounts/{account}/customer", INSTITUTIONS, query=MIN_HEIGHT_PARAM)
async def get_customer(request: web.Request) -> documents.Customer:
    """Get the customer that an account belongs to, with all of their accounts."""
    account = parse_path_bytes(request, "account", 20)

    def load_customer(snapshot: ReadSnapshot, viewer: Viewer) -> documents.Customer:
        require_readable_account(snapshot, viewer, account)
        customer = find_customer(snapshot, viewer, account)
        account_ids = customer.accounts if customer else (account,)
        accounts = [account_id.hex() for account_id in account_ids]
        return documents.Customer(
            customer=None if customer is None else customer.pseudonym.hex(),
            accounts=accounts,
            as_of=snapshot.as_of,
        )

    return await run_query(request, load_customer, get_viewer(request))


@ROUTES.add(
    "limit_replay",
    "POST /v1/limits/replay",
    INSTITUTIONS,
    request=schemas.LimitReplayRequest,
    query=MIN_HEIGHT_PARAM,
    refusals=SEARCH_REFUSALS,
)
async def replay_limit_change(request: web.Request) -> documents.LimitReplay:
    """Replay past payments under a proposed change of limits or tiers."""
    body = await parse_json_body(request, schemas.LimitReplayRequest)
    change = _decode_change(body.change)
    with request.app[EXPORTS].reserve(get_viewer(request).name, 1):
        replay, as_of = await read_as_viewer(request, replay_change, change, body.days)
    return documents.LimitReplay(
        first_height=replay.first_height,
        last_height=replay.last_height,
        is_partial=replay.is_partial,
        payments=replay.payments,
        not_replayed=[
            documents.LimitReplayOmission(measure=name, payments=count)
            for name, count in replay.not_replayed
        ],
        totals=[
            documents.LimitReplayTotal(
                asset=total.asset.code,
                exponent=total.asset.exponent,
                before=DECISIONS[total.before],
                after=DECISIONS[total.after],
                payments=total.payments,
                amount_minor=str(total.amount_minor),
            )
            for total in replay.totals
        ],
        differences=list(map(_serialize_difference, replay.differences)),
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
        detail = "change must be an encoded Change or ChangePolicy, in hex."
        raise Refused(RejectReason.BAD_REQUEST, detail)
    return change


def _serialize_difference(difference: Difference) -> documents.LimitReplayDifference:
    payment = difference.payment
    old_result, new_result = difference.before, difference.after
    asset = require_present(payment.asset, "a replayed payment has no asset")
    deciding_result = new_result if new_result.action else old_result
    return documents.LimitReplayDifference(
        place=str(payment.place),
        time_ms=payment.time_ms,
        id=payment.id.hex(),
        payer=serialize_party(payment.payer),
        payee=serialize_optional_party(payment.payee),
        asset=asset.code,
        exponent=asset.exponent,
        amount_minor=str(difference.amount_minor),
        before=DECISIONS[old_result.action],
        after=DECISIONS[new_result.action],
        may_wait=difference.may_wait,
        account=deciding_result.account.hex(),
        finding=serialize_limit_finding(
            require_present(deciding_result.finding, "a row acted without a finding")
        ),
    )


def _format_optional_hex(value: bytes | None) -> str | None:
    return None if value is None else value.hex()


def _serialize_limit_row(row: LimitRow) -> documents.LimitRow:
    measure = MEASURES[row.measure]
    return documents.LimitRow(
        measure=measure.name,
        unit=measure.unit.name.lower(),
        period=Period(row.period).name.lower(),
        per_customer=row.per_customer,
        threshold=str(row.threshold),
        action=DECISIONS[row.action],
        if_missing=DECISIONS[row.if_missing],
        wait_ms=row.wait_ms,
        visible=row.visible,
    )


def _serialize_limit_set(limit_set: limit_rows.IndexedLimitSet) -> documents.LimitSet:
    change = limit_set.change
    change_document = None
    if change is not None:
        change_document = documents.LimitSetChange(
            place=str(change.place),
            time_ms=change.time_ms,
            signed_by=serialize_party(change.actor),
            rows_before=list(map(_serialize_limit_row, change.rows_before)),
        )
    return documents.LimitSet(
        source=limit_set.source.name.lower(),
        participant=limit_set.participant,
        asset=limit_set.asset.code,
        exponent=limit_set.asset.exponent,
        tier=limit_set.tier,
        account=_format_optional_hex(limit_set.account),
        rows=list(map(_serialize_limit_row, limit_set.rows)),
        change=change_document,
    )


def _serialize_role_change(change: limit_rows.BankRoleChange) -> documents.BankRoleChange:
    return documents.BankRoleChange(
        place=str(change.place),
        time_ms=change.time_ms,
        participant=change.participant,
        role=change.role,
        holder=_format_optional_hex(change.holder),
        holder_before=_format_optional_hex(change.holder_before),
        is_current=change.is_current,
    )


def _serialize_restriction(restriction: restrictions.IndexedRestriction) -> documents.Restriction:
    asset = restriction.asset
    return documents.Restriction(
        place=str(restriction.place),
        time_ms=restriction.time_ms,
        cause=restriction.cause.value,
        signed_by=serialize_optional_party(restriction.actor),
        participant=restriction.participant,
        bank=restriction.bank,
        customer=_format_optional_hex(restriction.customer),
        accounts=[account.hex() for account in restriction.accounts],
        by_authority=restriction.by_authority,
        reference=restriction.reference.hex(),
        flags=flag_names(restriction.flags),
        flags_before=flag_names(restriction.flags_before),
        asset=None if asset is None else asset.code,
        exponent=None if asset is None else asset.exponent,
        amount_minor=str(restriction.amount_minor),
        payee=serialize_optional_party(restriction.payee),
    )


def _serialize_limit_sets(page: Page[limit_rows.IndexedLimitSet]) -> documents.LimitSets:
    sets = list(map(_serialize_limit_set, page.lines))
    return documents.LimitSets(sets=sets, next=format_position(page.next), as_of=page.as_of)


def _serialize_role_changes(page: Page[limit_rows.BankRoleChange]) -> documents.BankRoleChanges:
    changes = list(map(_serialize_role_change, page.lines))
    return documents.BankRoleChanges(
        changes=changes, next=format_position(page.next), as_of=page.as_of
    )


def _serialize_restrictions(page: Page[restrictions.IndexedRestriction]) -> documents.Restrictions:
    entries = list(map(_serialize_restriction, page.lines))
    return documents.Restrictions(
        restrictions=entries, next=format_position(page.next), as_of=page.as_of
    )
