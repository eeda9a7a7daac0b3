"""Routes and handlers for limit rows, restrictions, customers and the replay of a limit change."""

from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from aiohttp import web
from msgspec import Struct
from msgspec.structs import asdict

from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.wire.errors import Refused, require_present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, ChangePolicy
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import get_viewer, run_query
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    parse_account_param,
    parse_int_param,
    read_query_params,
)
from tallystick.services.books.api.request_bodies import parse_json_body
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

_BANK_SCOPES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_REFUSALS: Final = (
    RejectReason.BAD_REQUEST,
    RejectReason.BAD_FIELD,
    RejectReason.NOT_READY,
    RejectReason.FOREIGN_ACCOUNT,
    RejectReason.NOT_FOUND,
)
_HEIGHT_PARAMS: Final = ((MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),)
_PAGE_PARAMS: Final = (
    ("account", "Return only what applies to this account."),
    ("bank", "Return only what applies at the bank with this number."),
    ("before", "Return only changes before this position."),
    ("limit", "Page size, 1 to 200. Default: 50."),
    *_HEIGHT_PARAMS,
)
_LIMIT_SET_PARAMS: Final = (("asset", "An asset code, such as USD."), *_PAGE_PARAMS)

_FINDING_PARAMS: Final = (
    ("account", "Return only the findings on payments to this account."),
    ("bank", "Return only the findings at the bank with this number."),
    ("before", "The `next` value of the previous page."),
    _LIMIT_SET_PARAMS[0],
    *_PAGE_PARAMS[3:],
)

CONTROL_ROUTES: Final = (
    Route(
        "limits",
        "GET",
        "/v1/limits",
        _BANK_SCOPES | {Scope.READ_ACCOUNTS},
        "List the limit rows in force that you may see.",
        schemas.LimitSets,
        query=_LIMIT_SET_PARAMS,
        refusals=_REFUSALS,
    ),
    Route(
        "limit_changes",
        "GET",
        "/v1/limits/changes",
        _BANK_SCOPES,
        "List the changes to limit rows.",
        schemas.LimitSets,
        query=_LIMIT_SET_PARAMS,
        refusals=_REFUSALS,
    ),
    Route(
        "bank_role_changes",
        "GET",
        "/v1/bank-roles/changes",
        _BANK_SCOPES,
        "List the changes to bank roles.",
        schemas.BankRoleChanges,
        query=_PAGE_PARAMS[1:],
        refusals=_REFUSALS[:3],
    ),
    Route(
        "limit_replay",
        "POST",
        "/v1/limits/replay",
        _BANK_SCOPES,
        "Replay past payments under a proposed change of limits or tiers.",
        schemas.LimitReplay,
        request=schemas.LimitReplayRequest,
        query=_HEIGHT_PARAMS,
        refusals=_REFUSALS[:3],
    ),
    Route(
        "restrictions",
        "GET",
        "/v1/restrictions",
        _BANK_SCOPES,
        "List the restrictions in force.",
        schemas.Restrictions,
        query=_PAGE_PARAMS,
        refusals=_REFUSALS,
    ),
    Route(
        "restriction_changes",
        "GET",
        "/v1/restrictions/changes",
        _BANK_SCOPES,
        "List the changes to restrictions.",
        schemas.Restrictions,
        query=_PAGE_PARAMS,
        refusals=_REFUSALS,
    ),
    Route(
        "incoming_findings",
        "GET",
        "/v1/incoming-findings",
        _BANK_SCOPES,
        "List the incoming payments that a payee's limit row reported or rejected.",
        schemas.IncomingFindings,
        query=_FINDING_PARAMS,
        refusals=_REFUSALS,
    ),
    Route(
        "customer",
        "GET",
        "/v1/accounts/{account}/customer",
        _BANK_SCOPES,
        "Get the customer that an account belongs to, with all of their accounts.",
        schemas.Customer,
        query=_HEIGHT_PARAMS,
        refusals=_REFUSALS,
    ),
)


def _make_list_handler(
    find_page: Callable[[ReadSnapshot, Viewer, ControlQuery], Page[T]],
    parameters: tuple[tuple[str, str], ...],
    serialize: Callable[[Page[T]], Struct],
) -> Handler:
    """Return a handler that responds with one page of a query's results."""

    async def handle(request: web.Request) -> web.Response:
        page = await run_query(
            request, find_page, get_viewer(request), _parse_control_query(request, parameters)
        )
        return etag_response(request, serialize(page), page.as_of)

    return handle


def _parse_control_query(
    request: web.Request, parameters: tuple[tuple[str, str], ...]
) -> ControlQuery:
    query = read_query_params(request, frozenset(name for name, _ in parameters))
    return ControlQuery(
        account=parse_account_param(query["account"], "account") if "account" in query else None,
        bank=parse_int_param(query["bank"], "bank") if "bank" in query else None,
        asset=query["asset"].upper() if "asset" in query else None,
        before=parse_position(query["before"]) if "before" in query else None,
        limit=parse_int_param(query.get("limit", "50"), "limit"),
    )


async def _list_incoming_findings(request: web.Request) -> web.Response:
    page = await run_query(
        request,
        list_incoming_findings,
        get_viewer(request),
        _parse_control_query(request, _FINDING_PARAMS),
    )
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
    document = documents.IncomingFindings(
        findings=findings,
        next=format_position(page.next),
        complete_through=page.complete_through,
        as_of=page.as_of,
    )
    return etag_response(request, document, page.as_of)


async def _get_customer(request: web.Request) -> web.Response:
    account = parse_path_bytes(request, "account", 20)
    read_query_params(request, frozenset({MIN_HEIGHT}))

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

    document = await run_query(request, load_customer, get_viewer(request))
    return etag_response(request, document, document.as_of)


async def _replay_limit_change(request: web.Request) -> web.Response:
    read_query_params(request, frozenset({MIN_HEIGHT}))
    body = await parse_json_body(request, schemas.LimitReplayRequest)
    viewer = get_viewer(request)
    change = _decode_change(body.change)
    with request.app[EXPORTS].reserve(viewer.name, 1):
        replay, as_of = await run_query(
            request,
            lambda snapshot: (replay_change(snapshot, viewer, change, body.days), snapshot.as_of),
        )
    document = documents.LimitReplay(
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
    return etag_response(request, document, as_of)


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


CONTROL_HANDLERS: Final[Mapping[str, Handler]] = {
    "limits": _make_list_handler(
        limit_rows.list_active_limit_sets, _LIMIT_SET_PARAMS, _serialize_limit_sets
    ),
    "limit_changes": _make_list_handler(
        limit_rows.list_limit_set_changes, _LIMIT_SET_PARAMS, _serialize_limit_sets
    ),
    "bank_role_changes": _make_list_handler(
        limit_rows.list_bank_role_changes, _PAGE_PARAMS[1:], _serialize_role_changes
    ),
    "limit_replay": _replay_limit_change,
    "restrictions": _make_list_handler(
        restrictions.list_active_restrictions, _PAGE_PARAMS, _serialize_restrictions
    ),
    "restriction_changes": _make_list_handler(
        restrictions.list_restriction_history, _PAGE_PARAMS, _serialize_restrictions
    ),
    "incoming_findings": _list_incoming_findings,
    "customer": _get_customer,
}
