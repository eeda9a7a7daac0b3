"""Routes and handlers for limit rows, restrictions, customers and the replay of a limit change."""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from aiohttp import web
from msgspec.structs import asdict

from tallystick.contracts.aml.measures import MEASURES
from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Change, ChangePolicy
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.parameters import path_bytes
from tallystick.server.http.route import Route
from tallystick.services.books.api import control_schemas as schemas
from tallystick.services.books.api.dependencies import ask, viewer_in
from tallystick.services.books.api.etag_responses import etag_response
from tallystick.services.books.api.query_parameters import (
    MIN_HEIGHT,
    account_from,
    number_from,
    query_of,
)
from tallystick.services.books.api.request_bodies import body_of
from tallystick.services.books.api.serializers import party_document, place_of
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries import limit_rows, restrictions
from tallystick.services.books.queries.customers import customer_of
from tallystick.services.books.queries.incoming_findings import incoming_findings
from tallystick.services.books.queries.limit_findings import finding_document, flag_names
from tallystick.services.books.queries.limit_replay import Difference, replay_change
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.versions import ControlQuery
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf, Asset, Page
from tallystick.services.books.visibility import Viewer

T = TypeVar("T")

_BANKS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_REFUSALS: Final = (
    RejectReason.BAD_REQUEST,
    RejectReason.BAD_FIELD,
    RejectReason.NOT_READY,
    RejectReason.FOREIGN_ACCOUNT,
    RejectReason.NOT_FOUND,
)
_HEIGHT: Final = ((MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),)
_PAGE: Final = (
    ("account", "Return only what applies to this account."),
    ("bank", "Return only what applies at the bank with this number."),
    ("before", "Return only changes before this position."),
    ("limit", "Page size, 1 to 200. Default: 50."),
    *_HEIGHT,
)
_SETS: Final = (("asset", "An asset code, such as USD."), *_PAGE)

_FINDINGS: Final = (
    ("account", "Return only the findings on payments to this account."),
    ("bank", "Return only the findings at the bank with this number."),
    ("before", "The `next` value of the previous page."),
    _SETS[0],
    *_PAGE[3:],
)

CONTROL_ROUTES: Final = (
    Route(
        "limits",
        "GET",
        "/v1/limits",
        _BANKS | {Scope.READ_ACCOUNTS},
        "List the limit rows in force that you may see.",
        schemas.LimitSets,
        query=_SETS,
        refusals=_REFUSALS,
    ),
    Route(
        "limit_changes",
        "GET",
        "/v1/limits/changes",
        _BANKS,
        "List the changes to limit rows.",
        schemas.LimitSets,
        query=_SETS,
        refusals=_REFUSALS,
    ),
    Route(
        "bank_role_changes",
        "GET",
        "/v1/bank-roles/changes",
        _BANKS,
        "List the changes to bank roles.",
        schemas.BankRoleChanges,
        query=_PAGE[1:],
        refusals=_REFUSALS[:3],
    ),
    Route(
        "limit_replay",
        "POST",
        "/v1/limits/replay",
        _BANKS,
        "Replay past payments under a proposed change of limits or tiers.",
        schemas.LimitReplay,
        request=schemas.LimitReplayRequest,
        query=_HEIGHT,
        refusals=_REFUSALS[:3],
    ),
    Route(
        "restrictions",
        "GET",
        "/v1/restrictions",
        _BANKS,
        "List the restrictions in force.",
        schemas.Restrictions,
        query=_PAGE,
        refusals=_REFUSALS,
    ),
    Route(
        "restriction_changes",
        "GET",
        "/v1/restrictions/changes",
        _BANKS,
        "List the changes to restrictions.",
        schemas.Restrictions,
        query=_PAGE,
        refusals=_REFUSALS,
    ),
    Route(
        "incoming_findings",
        "GET",
        "/v1/incoming-findings",
        _BANKS,
        "List the incoming payments that a payee's limit row reported or rejected.",
        schemas.IncomingFindings,
        query=_FINDINGS,
        refusals=_REFUSALS,
    ),
    Route(
        "customer",
        "GET",
        "/v1/accounts/{account}/customer",
        _BANKS,
        "Get the customer that an account belongs to, with all of their accounts.",
        schemas.Customer,
        query=_HEIGHT,
        refusals=_REFUSALS,
    ),
)


def _listing(
    find: Callable[[ReadSnapshot, Viewer, ControlQuery], Page[T]],
    parameters: tuple[tuple[str, str], ...],
    field: str,
    document_of: Callable[[T], dict[str, Any]],
) -> Handler:
    """Return a handler that responds with one page of a query's results, under `field`."""

    async def handle(request: web.Request) -> web.Response:
        page = await ask(request, find, viewer_in(request), _wanted(request, parameters))
        document = {field: list(map(document_of, page.lines)), "next": place_of(page.next)}
        return etag_response(request, document, page.as_of)

    return handle


def _wanted(request: web.Request, parameters: tuple[tuple[str, str], ...]) -> ControlQuery:
    query = query_of(request, frozenset(name for name, _ in parameters))
    return ControlQuery(
        account=account_from(query["account"], "account") if "account" in query else None,
        bank=number_from(query["bank"], "bank") if "bank" in query else None,
        asset=query["asset"].upper() if "asset" in query else None,
        before=parse_place(query["before"]) if "before" in query else None,
        limit=number_from(query.get("limit", "50"), "limit"),
    )


async def _incoming(request: web.Request) -> web.Response:
    page = await ask(request, incoming_findings, viewer_in(request), _wanted(request, _FINDINGS))
    findings = [
        {
            "height": each.height,
            "time_ms": each.time_ms,
            "participant": each.participant,
            "bank": each.bank,
            "account": each.account.hex(),
            "digest": each.digest.hex(),
            "place": place_of(each.place),
            **_asset(each.asset),
            "amount_minor": str(each.amount_minor),
            "finding": finding_document(each.finding),
        }
        for each in page.lines
    ]
    paging = {"next": place_of(page.next), "complete_through": page.complete_through}
    return etag_response(request, {"findings": findings, **paging}, page.as_of)


async def _customer(request: web.Request) -> web.Response:
    account = path_bytes(request, "account", 20)
    query_of(request, frozenset({MIN_HEIGHT}))

    def found(look: ReadSnapshot, viewer: Viewer) -> tuple[dict[str, Any], AsOf]:
        require_readable_account(look, viewer, account)
        customer = customer_of(look, viewer, account)
        accounts = [each.hex() for each in (customer.accounts if customer else (account,))]
        return {"customer": customer and customer.pseudonym.hex(), "accounts": accounts}, look.as_of

    return etag_response(request, *await ask(request, found, viewer_in(request)))


async def _replay(request: web.Request) -> web.Response:
    query_of(request, frozenset({MIN_HEIGHT}))
    body, viewer = await body_of(request, schemas.LimitReplayRequest), viewer_in(request)
    change = _change_from(body.change)
    with request.app[EXPORTS].of(viewer.name, 1):
        found, as_of = await ask(
            request, lambda look: (replay_change(look, viewer, change, body.days), look.as_of)
        )
    document = {
        "first_height": found.first_height,
        "last_height": found.last_height,
        "is_partial": found.is_partial,
        "payments": found.payments,
        "not_replayed": [{"measure": name, "payments": n} for name, n in found.not_replayed],
        "totals": [
            {
                **_asset(each.asset),
                "before": DECISIONS[each.before],
                "after": DECISIONS[each.after],
                "payments": each.payments,
                "amount_minor": str(each.amount_minor),
            }
            for each in found.totals
        ],
        "differences": list(map(_difference, found.differences)),
    }
    return etag_response(request, document, as_of)


def _change_from(text: str) -> ChangePolicy:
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


def _difference(difference: Difference) -> dict[str, Any]:
    payment, before, after = difference.payment, difference.before, difference.after
    cause = after if after.action else before
    return {
        "place": str(payment.place),
        "time_ms": payment.time_ms,
        "id": payment.id.hex(),
        "payer": party_document(payment.payer),
        "payee": party_document(payment.payee),
        **_asset(payment.asset),
        "amount_minor": str(difference.amount_minor),
        "before": DECISIONS[before.action],
        "after": DECISIONS[after.action],
        "may_wait": difference.may_wait,
        "account": cause.account.hex(),
        "finding": finding_document(present(cause.finding, "a row acted without a finding")),
    }


def _asset(asset: Asset | None) -> dict[str, Any]:
    return {"asset": asset and asset.code, "exponent": asset and asset.exponent}


def _row(row: LimitRow) -> dict[str, Any]:
    measure = MEASURES[row.measure]
    return {
        "measure": measure.name,
        "unit": measure.unit.name.lower(),
        "period": Period(row.period).name.lower(),
        "per_customer": row.per_customer,
        "threshold": str(row.threshold),
        "action": DECISIONS[row.action],
        "if_missing": DECISIONS[row.if_missing],
        "wait_ms": row.wait_ms,
        "visible": row.visible,
    }


def _limit_set(known: limit_rows.KnownLimitSet) -> dict[str, Any]:
    change = known.change
    return {
        "source": known.source.name.lower(),
        "participant": known.participant,
        **_asset(known.asset),
        "tier": known.tier,
        "account": known.account and known.account.hex(),
        "rows": list(map(_row, known.rows)),
        "change": change
        and {
            "place": str(change.place),
            "time_ms": change.time_ms,
            "signed_by": party_document(change.actor),
            "rows_before": list(map(_row, change.rows_before)),
        },
    }


def _role_change(change: limit_rows.BankRoleChange) -> dict[str, Any]:
    return {
        "place": str(change.place),
        "time_ms": change.time_ms,
        "participant": change.participant,
        "role": change.role,
        "holder": change.holder and change.holder.hex(),
        "holder_before": change.holder_before and change.holder_before.hex(),
        "is_current": change.is_current,
    }


def _restriction(known: restrictions.KnownRestriction) -> dict[str, Any]:
    return {
        "place": str(known.place),
        "time_ms": known.time_ms,
        "cause": known.cause.value,
        "signed_by": party_document(known.actor),
        "participant": known.participant,
        "bank": known.bank,
        "customer": known.customer and known.customer.hex(),
        "accounts": [each.hex() for each in known.accounts],
        "by_authority": known.by_authority,
        "reference": known.reference.hex(),
        "flags": flag_names(known.flags),
        "flags_before": flag_names(known.flags_before),
        **_asset(known.asset),
        "amount_minor": str(known.amount_minor),
        "payee": party_document(known.payee),
    }


CONTROL_HANDLERS: Final[Mapping[str, Handler]] = {
    "limits": _listing(limit_rows.limit_sets_in_force, _SETS, "sets", _limit_set),
    "limit_changes": _listing(limit_rows.limit_set_history, _SETS, "sets", _limit_set),
    "bank_role_changes": _listing(limit_rows.bank_role_history, _PAGE[1:], "changes", _role_change),
    "limit_replay": _replay,
    "restrictions": _listing(
        restrictions.restrictions_in_force, _PAGE, "restrictions", _restriction
    ),
    "restriction_changes": _listing(
        restrictions.restriction_history, _PAGE, "restrictions", _restriction
    ),
    "incoming_findings": _incoming,
    "customer": _customer,
}
