"""Route table of the books service's API, with each route's scopes, parameters and response.
Published paths never change.

The visibility rules separately determine which details of each payment a caller sees.
"""

from collections.abc import Mapping
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.client_levels import CLIENTS_ROUTE
from tallystick.server.http.metrics import METRICS_READERS
from tallystick.server.http.openapi import REQUEST_ID, ApiDescription
from tallystick.server.http.route import Route
from tallystick.server.http.schemas import HealthResponse
from tallystick.services.books.api import schemas
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, MIN_HEIGHT_HEADER
from tallystick.services.books.api.table_export import XLSX_CONTENT_TYPE
from tallystick.services.books.compliance.cases.access_log_routes import ACCESS_LOG_ROUTES
from tallystick.services.books.compliance.cases.routes import CASE_ROUTES
from tallystick.services.books.compliance.controls.routes import CONTROL_ROUTES
from tallystick.services.books.compliance.fraud_alerts.routes import FRAUD_ALERT_ROUTES
from tallystick.services.books.payments.approvals.routes import APPROVAL_ROUTES
from tallystick.services.books.payments.pending.routes import PENDING_ROUTES
from tallystick.services.books.payments.requests.routes import REQUESTS_ROUTES
from tallystick.services.books.payments.returns.routes import RETURNS_ROUTES
from tallystick.services.books.people.routes import PAYEES_ROUTES
from tallystick.services.books.people.user_data_routes import USER_DATA_ROUTES
from tallystick.services.books.treasury.queues.routes import QUEUE_ROUTES

READERS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS})
_BANKS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
"""Statements with proofs are not available to a token that is bound to accounts."""
_ANY_AUTHENTICATED: Final = READERS | {Scope.SUBMIT, Scope.OPERATE}

SEARCH: Final = (RejectReason.BAD_REQUEST, RejectReason.BAD_FIELD, RejectReason.NOT_READY)
ACCOUNT: Final = (*SEARCH, RejectReason.FOREIGN_ACCOUNT, RejectReason.NOT_FOUND)

_MIN_HEIGHT_PARAMETER = (
    MIN_HEIGHT,
    (
        "Respond with 503 unless this block has been indexed. Pass a receipt's height to read "
        "your own writes."
    ),
)
_FROM = (
    "from",
    (
        "Start after this position, or after this block if only a height is given. By default, "
        "only new events are sent. `Last-Event-ID` takes precedence."
    ),
)
_RECEIPTS = ("receipts", "true to include each event's receipt, if the token may read it.")
_EVENTS: Final = (
    "events",
    "The kinds of events, separated by commas: payment (the default), authorization and deal.",
)
_DECIMAL: Final = (
    "decimal",
    "comma or point: format CSV for a spreadsheet that uses this decimal separator.",
)
_FORMAT = (
    "format",
    "json, csv, jsonl (JSON Lines) or xlsx (Excel). By default, the Accept header decides.",
)
_PERIOD = (
    (
        "period",
        (
            "A year, month or day: 2026, 2026-12 or 2026-12-23. Business dates for an asset with "
            "a calendar, and otherwise days in the network's time zone."
        ),
    ),
    ("since", "Alternative to `period`: the start as a date, a time or Unix milliseconds."),
    ("until", "End of the period (exclusive), in the same formats as `since`."),
    ("first_height", "Alternative to `period`: the first block."),
    ("last_height", "The last block (inclusive)."),
)
_PAGE = (
    ("before", "Return only entries before this position, such as 48210-17."),
    ("after", "Return only entries after this position."),
    ("order", "Sort order: newest (default) or oldest first."),
    ("limit", "Page size, 1 to 200. Default: 50."),
)
_FILTERS = (
    ("asset", "An asset code, such as USD."),
    ("other", "The counterparty: an account id or a bank number."),
    ("amount_min", "Minimum payment amount, in minor units."),
    ("amount_max", "Maximum payment amount, in minor units."),
    (
        "since",
        "Start of the period: a date or time in the network's time zone, or Unix milliseconds.",
    ),
    ("until", "End of the period (exclusive), in the same formats as `since`."),
    ("status", "settled, rejected, expired, queued or held."),
    ("reason", "The reason code of a payment that did not settle, such as INSUFFICIENT_FUNDS."),
    (
        "id",
        "The payment id in hex, the text that it was derived from, a UETR, end-to-end id or reference.",
    ),
)

ROUTES: tuple[Route, ...] = (
    Route(
        "accounts",
        "GET",
        "/v1/accounts",
        READERS,
        "List the accounts whose history you may read.",
        schemas.Accounts,
        query=(
            ("bank", "Return only the accounts of the bank with this number."),
            ("after", "Cursor: the last account on the previous page."),
            ("limit", "Page size, 1 to 200. Default: 50."),
            _MIN_HEIGHT_PARAMETER,
        ),
        refusals=SEARCH,
    ),
    Route(
        "balances",
        "GET",
        "/v1/accounts/{account}/balances",
        READERS,
        "Get an account's balances, now or as of any height or time.",
        schemas.Balances,
        query=(
            ("height", "Return the balances after this block."),
            (
                "time",
                (
                    "Return the balances after the last block at or before this date, time or Unix "
                    "millisecond."
                ),
            ),
            _MIN_HEIGHT_PARAMETER,
        ),
        refusals=ACCOUNT,
    ),
    Route(
        "history",
        "GET",
        "/v1/accounts/{account}/history",
        READERS,
        "List an account's incoming and outgoing payments, with the balance after each entry.",
        schemas.PageOfLines,
        query=(*_PAGE, *_FILTERS, _MIN_HEIGHT_PARAMETER),
        refusals=ACCOUNT,
    ),
    Route(
        "payments",
        "GET",
        "/v1/payments",
        READERS,
        "Search all payments that you may see.",
        schemas.PageOfPayments,
        query=(*_PAGE, *_FILTERS, _MIN_HEIGHT_PARAMETER),
        refusals=SEARCH,
    ),
    Route(
        "waiting",
        "GET",
        "/v1/waiting",
        READERS,
        "List held payments, or holds that have ended, oldest first.",
        schemas.Cases,
        query=(
            (
                "since",
                (
                    "List holds that ended at or after this date, time or Unix millisecond. By "
                    "default, current holds are listed."
                ),
            ),
            ("until", "End of the period (exclusive). Requires `since`."),
            (
                "digest",
                "Return only the payment with this digest, whether or not it is still held.",
            ),
            ("after", "Cursor: the value of `next` on the previous page."),
            ("limit", "Page size, 1 to 200. Default: 200."),
            _MIN_HEIGHT_PARAMETER,
        ),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "payment_at",
        "GET",
        "/v1/payments/{place}",
        READERS,
        "Get the payment at a ledger position.",
        schemas.OnePayment,
        query=(_MIN_HEIGHT_PARAMETER,),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "payment",
        "GET",
        "/v1/payments/{account}/{id}",
        READERS,
        "Get a payment by payer account and id.",
        schemas.OnePayment,
        query=(_MIN_HEIGHT_PARAMETER,),
        refusals=ACCOUNT,
    ),
    Route(
        "changes",
        "GET",
        "/v1/changes",
        READERS,
        "List changes to limits, tiers, assets and roles, newest first, with the signer, old "
        "and new values, and effective block.",
        schemas.Changes,
        query=(
            ("kind", "limit, tier, asset or role."),
            ("asset", "An asset code, such as USD. Returns changes to the asset and its limits."),
            ("account", "Return the tier changes of this account."),
            _PAGE[0],
            ("limit", "Page size, 1 to 100. Default: 50."),
            _MIN_HEIGHT_PARAMETER,
        ),
        refusals=ACCOUNT,
    ),
    Route(
        "statement",
        "GET",
        "/v1/accounts/{account}/statement",
        READERS,
        "Get an account's statement for any period, with totals and all entries. There is no "
        "length limit.",
        schemas.Statement,
        query=(
            *_PERIOD,
            ("asset", "An asset code, such as USD."),
            _FORMAT,
            _DECIMAL,
            _MIN_HEIGHT_PARAMETER,
        ),
        media_types=("application/json", "text/csv", "application/jsonl", XLSX_CONTENT_TYPE),
        refusals=ACCOUNT,
    ),
    Route(
        "proven_statement",
        "GET",
        "/v1/accounts/{account}/statement/proven",
        _BANKS,
        "Get a statement that can be verified offline. The statement contains the account's "
        "proven opening and closing state, and every payment in between.",
        None,
        query=(*_PERIOD, _MIN_HEIGHT_PARAMETER),
        refusals=(*ACCOUNT, RejectReason.OVERSIZED),
    ),
    Route(
        "keep_proofs",
        "PUT",
        "/v1/accounts/{account}/proofs",
        _BANKS,
        "Start storing proofs for an account's verifiable statements, and optionally generate "
        "them for a past period.",
        schemas.ProofsKept,
        query=_PERIOD,
        refusals=ACCOUNT,
    ),
    Route(
        "receipt",
        "GET",
        "/v1/receipts/{account}/{id}",
        READERS,
        "Get the receipt for a payment of any age. The receipt is the same file that a node "
        "returns, and it can be verified offline.",
        None,
        query=(_MIN_HEIGHT_PARAMETER,),
        refusals=ACCOUNT,
    ),
    Route(
        "receipt_at",
        "GET",
        "/v1/receipts/{place}",
        READERS,
        "Get the receipt for the payment at a ledger position.",
        None,
        query=(_MIN_HEIGHT_PARAMETER,),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "account_stream",
        "GET",
        "/v1/accounts/{account}/stream",
        READERS,
        "Stream an account's history as server-sent events, starting from any ledger position.",
        schemas.Event,
        query=(_FROM, _RECEIPTS, _EVENTS, _MIN_HEIGHT_PARAMETER),
        media_types=("text/event-stream",),
        refusals=ACCOUNT,
        is_streaming=True,
    ),
    Route(
        "stream",
        "GET",
        "/v1/stream",
        READERS,
        "Stream the history of all accounts that you may read as server-sent events.",
        schemas.Event,
        query=(_FROM, _RECEIPTS, _EVENTS, _MIN_HEIGHT_PARAMETER),
        media_types=("text/event-stream",),
        refusals=SEARCH,
        is_streaming=True,
    ),
    Route(
        "status",
        "GET",
        "/v1/status",
        _ANY_AUTHENTICATED,
        "Get the service's status: height, lag and alerts.",
        schemas.Status,
        refusals=(RejectReason.NOT_READY,),
    ),
    CLIENTS_ROUTE,
    Route(
        "genesis",
        "GET",
        "/v1/genesis",
        _ANY_AUTHENTICATED,
        "Get the network's genesis document.",
        None,
    ),
    Route(
        "healthz",
        "GET",
        "/healthz",
        None,
        "Liveness check. Returns 200 while the process is running.",
        HealthResponse,
    ),
    Route(
        "readyz",
        "GET",
        "/readyz",
        None,
        "Readiness check. Returns 200 and the lag if the service is up to date, otherwise 503.",
        schemas.Ready,
    ),
    Route(
        "metrics",
        "GET",
        "/metrics",
        METRICS_READERS,
        "Get Prometheus metrics. The configuration can allow unauthenticated access on loopback.",
        None,
        media_types=("text/plain", "application/openmetrics-text"),
    ),
    Route("openapi", "GET", "/openapi.json", None, "Get this OpenAPI document.", None),
    *USER_DATA_ROUTES,
    *FRAUD_ALERT_ROUTES,
    *PAYEES_ROUTES,
    *REQUESTS_ROUTES,
    *RETURNS_ROUTES,
    *PENDING_ROUTES,
    *APPROVAL_ROUTES,
    *QUEUE_ROUTES,
    *CONTROL_ROUTES,
    *CASE_ROUTES,
    *ACCESS_LOG_ROUTES,
)

_PLACE = "^[0-9]{1,13}-[0-9]{1,7}$"
_LEG_CURSOR = r"^[0-9]{1,13}-[0-9]{1,7}\.[0-9]{1,2}$"
_NUMBER = "^[0-9]{1,18}$"
_MOMENT = r"^[0-9][0-9TtZz:. +-]{4,40}$"
_ACCOUNT = "^(0x)?[0-9a-fA-F]{40}$"
_PAYEE = "^[0-9a-fA-F]{32}$"

_PATH: Final[Mapping[str, str]] = {
    "account": _ACCOUNT,
    "id": "^(0x)?[0-9a-fA-F]{64}$",
    "commitment": "^(0x)?[0-9a-fA-F]{64}$",
    "approval": "^(0x)?[0-9a-fA-F]{12,64}$",
    "place": _PLACE,
    "number": "^[0-9]{1,9}$",
    "payee": _PAYEE,
    "table": "^(alerts|decisions)$",
}
_QUERY: Final[Mapping[str, str | tuple[str, ...]]] = {
    MIN_HEIGHT: _NUMBER,
    "from": (f"{_PLACE}|{_NUMBER}", _LEG_CURSOR),
    "before": (_PLACE, _LEG_CURSOR),
    "after": (f"{_PLACE}|{_ACCOUNT}", _LEG_CURSOR),
    "older_than": _PAYEE,
    "ended": "^(true|false)$",
    "judged": "^(true|false)$",
    "order": "^(newest|oldest)$",
    "receipts": "^(true|false)$",
    "events": "^(payment|authorization|deal)(,(payment|authorization|deal))*$",
    "format": "^(json|csv|jsonl|xlsx)$",
    "decimal": "^(comma|point)$",
    "period": "^[0-9]{4}(-[0-9]{2}){0,2}$",
    "date": "^[0-9]{4}-[0-9]{2}-[0-9]{2}$",
    "first_height": _NUMBER,
    "last_height": _NUMBER,
    "limit": "^[0-9]{1,3}$",
    "asset": "^[A-Za-z][A-Za-z0-9]{2,11}$",
    "bank": _NUMBER,
    "kind": "^(limit|tier|asset|role)$",
    "account": _ACCOUNT,
    "other": f"^[0-9]{{1,10}}$|{_ACCOUNT}",
    "amount_min": _NUMBER,
    "amount_max": _NUMBER,
    "since": _MOMENT,
    "until": _MOMENT,
    "type": "^(authorization|deal|queued)$",
    "request": "^(0x)?[0-9a-fA-F]{64}$",
    "digest": "^[0-9a-fA-F]{64}$",
    "time": _MOMENT,
    "height": _NUMBER,
    "status": "^(settled|rejected|expired|queued|held)$",
    "reason": "^[A-Z_]{1,40}$",
    "id": "^.{1,200}$",
    "state": "^(open|overdue|closed|all)$",
    "source": "^(model|rule|sanctions)$",
    "outcome": "^(not_suspicious|monitor|fraud|reported)$",
    "owner": "^.{1,160}$",
    "user": "^.{1,160}$",
    "action": "^(sign_in|view|export|change|decision|erasure)$",
    "cursor": "^[0-9]{1,15}(-[0-9]{1,15})?$",
    "head": "^[0-9]{1,15}:[0-9a-fA-F]{64}$",
}

ABOUT: Final = ApiDescription(
    "Tallystick books",
    "History, statements and event streams of a settlement network, built from certified blocks.",
    _PATH,
    _QUERY,
    (
        REQUEST_ID,
        {
            "name": MIN_HEIGHT_HEADER,
            "in": "header",
            "required": False,
            "description": f"Equivalent to the query parameter {MIN_HEIGHT}.",
            "schema": {"type": "string", "pattern": _NUMBER},
        },
    ),
)
