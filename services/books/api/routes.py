"""Every route of the books' interface: who may use it, what it takes and what it answers. Paths stay for ever.

Who sees what within an answer says `services.books.visibility`, for each payment.
"""

from collections.abc import Mapping
from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas as common
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.metrics import METRICS_READERS
from tallystick.server.http.openapi import REQUEST_ID, About
from tallystick.server.http.route import Route
from tallystick.services.books.api import schemas
from tallystick.services.books.api.fraud_alert_routes import NOTICES_ROUTES
from tallystick.services.books.api.payees_routes import PAYEES_ROUTES
from tallystick.services.books.api.payment_request_routes import REQUESTS_ROUTES
from tallystick.services.books.api.query_parameters import MIN_HEIGHT, MIN_HEIGHT_HEADER
from tallystick.services.books.api.returns_routes import RETURNS_ROUTES
from tallystick.services.books.api.table_export import WORKBOOK
from tallystick.services.books.api.user_data_routes import KEPT_ROUTES

READERS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS})
_BANKS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
"""Statements with proofs are not available to a token that is bound to accounts."""
_ANYBODY_KNOWN: Final = READERS | {Scope.SUBMIT, Scope.OPERATE}

SEARCH: Final = (RejectReason.BAD_REQUEST, RejectReason.BAD_FIELD, RejectReason.NOT_READY)
ACCOUNT: Final = (*SEARCH, RejectReason.FOREIGN_ACCOUNT, RejectReason.NOT_FOUND)

_LEAST = (
    MIN_HEIGHT,
    "The height of a receipt: the answer knows this block, or is 503. For who has just paid.",
)
_FROM = (
    "from",
    "A place: what stands behind it comes first. Or a height: what comes after that block. By default what is new. `Last-Event-ID` counts before it.",
)
_RECEIPTS = ("receipts", "true: each event brings its receipt, if the token may read it.")
_DECIMAL: Final = (
    "decimal",
    "comma or point: CSV as a spreadsheet with this decimal sign opens it.",
)
_FORMAT = ("format", "json, csv, jsonl (JSON Lines) or xlsx (Excel); else the Accept header says.")
_PERIOD = (
    ("period", "A year, a month or a day in the network's time zone: 2026, 2026-12, 2026-12-23."),
    ("since", "Or from a day, a time or milliseconds since 1970 …"),
    ("until", "… to another, which is left out."),
    ("first_height", "Or from a block …"),
    ("last_height", "… to a block."),
)
_PAGE = (
    ("before", "A place, such as 48210-17: only what stands in front of it."),
    ("after", "A place: only what stands behind it."),
    ("order", "newest (default) or oldest first."),
    ("limit", "1 to 200 on a page; by default 50."),
)
_FILTERS = (
    ("asset", "A code, such as USD."),
    ("other", "The counterparty: an account, or a bank's number."),
    ("amount_min", "Minor units of what the payment was about."),
    ("amount_max", "Minor units."),
    ("since", "A day, a time or milliseconds since 1970, in the network's time zone."),
    ("until", "The same; this moment is left out."),
    ("status", "settled, rejected, expired, queued or held."),
    ("reason", "Why it did not settle, such as INSUFFICIENT_FUNDS."),
    ("id", "32 bytes hex, or the text from which the payer's wallet made it."),
)

ROUTES: tuple[Route, ...] = (
    Route(
        "accounts",
        "GET",
        "/v1/accounts",
        READERS,
        "The accounts whose history you may ask for.",
        schemas.Accounts,
        query=(
            ("bank", "A bank's number: its accounts alone."),
            ("after", "The last account of the page before."),
            ("limit", "1 to 200 on a page; by default 50."),
            _LEAST,
        ),
        refusals=SEARCH,
    ),
    Route(
        "balances",
        "GET",
        "/v1/accounts/{account}/balances",
        READERS,
        "An account's balances, now or as of any height or time.",
        schemas.Balances,
        query=(
            ("height", "After this block."),
            ("time", "After the last block at or before this day, time or millisecond."),
            _LEAST,
        ),
        refusals=ACCOUNT,
    ),
    Route(
        "history",
        "GET",
        "/v1/accounts/{account}/history",
        READERS,
        "What came and went, with the balance after each entry.",
        schemas.PageOfLines,
        query=(*_PAGE, *_FILTERS, _LEAST),
        refusals=ACCOUNT,
    ),
    Route(
        "payments",
        "GET",
        "/v1/payments",
        READERS,
        "A search over all payments that you may see.",
        schemas.PageOfPayments,
        query=(*_PAGE, *_FILTERS, _LEAST),
        refusals=SEARCH,
    ),
    Route(
        "waiting",
        "GET",
        "/v1/waiting",
        READERS,
        "Held payments, or holds that have ended, oldest first, one page at a time.",
        schemas.Cases,
        query=(
            ("since", "What ended from this day, time or millisecond on; else what waits now."),
            ("until", "To this moment, which is left out."),
            ("digest", "The one payment with this digest, whether it still waits or not."),
            ("after", "Cursor: the value of `next` on the previous page."),
            ("limit", "Cases per page, 1 to 200; by default 200."),
            _LEAST,
        ),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "payment_at",
        "GET",
        "/v1/payments/{place}",
        READERS,
        "The payment at a place.",
        schemas.OnePayment,
        query=(_LEAST,),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "payment",
        "GET",
        "/v1/payments/{account}/{id}",
        READERS,
        "The payment that an account made under an id.",
        schemas.OnePayment,
        query=(_LEAST,),
        refusals=ACCOUNT,
    ),
    Route(
        "changes",
        "GET",
        "/v1/changes",
        READERS,
        "Who changed which limit, tier, asset or role, from what to what, since which block; the newest first.",
        schemas.Changes,
        query=(
            ("kind", "limit, tier, asset or role."),
            ("asset", "A code, such as USD: its limits, and the asset itself."),
            ("account", "The tiers of this account."),
            _PAGE[0],
            ("limit", "1 to 100 changes on a page; by default 50."),
            _LEAST,
        ),
        refusals=ACCOUNT,
    ),
    Route(
        "statement",
        "GET",
        "/v1/accounts/{account}/statement",
        READERS,
        "An account's statement over any period: totals and every line, of any length.",
        schemas.Statement,
        query=(*_PERIOD, ("asset", "A code, such as USD."), _FORMAT, _DECIMAL, _LEAST),
        kinds=("application/json", "text/csv", "application/jsonl", WORKBOOK),
        refusals=ACCOUNT,
    ),
    Route(
        "proven_statement",
        "GET",
        "/v1/accounts/{account}/statement/proven",
        _BANKS,
        "A statement that proves itself offline: two records of the account, and every payment between them.",
        None,
        query=(*_PERIOD, _LEAST),
        refusals=(*ACCOUNT, RejectReason.OVERSIZED),
    ),
    Route(
        "keep_proofs",
        "PUT",
        "/v1/accounts/{account}/proofs",
        _BANKS,
        "Have proofs of an account kept from now on, for statements that prove themselves; and made for a period that is over.",
        schemas.ProofsKept,
        query=_PERIOD,
        refusals=ACCOUNT,
    ),
    Route(
        "receipt",
        "GET",
        "/v1/receipts/{account}/{id}",
        READERS,
        "The receipt of a payment of any age, verifiable offline: the same file as from a node.",
        None,
        query=(_LEAST,),
        refusals=ACCOUNT,
    ),
    Route(
        "receipt_at",
        "GET",
        "/v1/receipts/{place}",
        READERS,
        "The same by its place.",
        None,
        query=(_LEAST,),
        refusals=(*SEARCH, RejectReason.NOT_FOUND),
    ),
    Route(
        "account_stream",
        "GET",
        "/v1/accounts/{account}/stream",
        READERS,
        "Server-sent events: each new line of the account's history, from any place on.",
        schemas.Event,
        query=(_FROM, _RECEIPTS, _LEAST),
        kinds=("text/event-stream",),
        refusals=ACCOUNT,
        lasts=True,
    ),
    Route(
        "stream",
        "GET",
        "/v1/stream",
        READERS,
        "The same of all accounts that you may ask for: your bank's, your own, or everybody's.",
        schemas.Event,
        query=(_FROM, _RECEIPTS, _LEAST),
        kinds=("text/event-stream",),
        refusals=SEARCH,
        lasts=True,
    ),
    Route(
        "status",
        "GET",
        "/v1/status",
        _ANYBODY_KNOWN,
        "How the books are: height, lag, alarms.",
        schemas.Status,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route("genesis", "GET", "/v1/genesis", _ANYBODY_KNOWN, "The network's genesis file.", None),
    Route(
        "healthz",
        "GET",
        "/healthz",
        None,
        "200 while the process runs.",
        common.HealthResponse,
    ),
    Route(
        "readyz",
        "GET",
        "/readyz",
        None,
        "200 while the books are up to date, with their lag; else 503.",
        schemas.Ready,
    ),
    Route(
        "metrics",
        "GET",
        "/metrics",
        METRICS_READERS,
        "Prometheus metrics. The configuration may open them on loopback.",
        None,
        kinds=("text/plain", "application/openmetrics-text"),
    ),
    Route("openapi", "GET", "/openapi.json", None, "This description.", None),
    *KEPT_ROUTES,
    *NOTICES_ROUTES,
    *PAYEES_ROUTES,
    *REQUESTS_ROUTES,
    *RETURNS_ROUTES,
)

_PLACE = "^[0-9]{1,13}-[0-9]{1,7}$"
_NUMBER = "^[0-9]{1,18}$"
_MOMENT = r"^[0-9][0-9TtZz:. +-]{4,40}$"
_ACCOUNT = "^(0x)?[0-9a-fA-F]{40}$"
_PAYEE = "^[0-9a-fA-F]{32}$"

_PATH: Final[Mapping[str, str]] = {
    "account": _ACCOUNT,
    "id": "^(0x)?[0-9a-fA-F]{64}$",
    "commitment": "^(0x)?[0-9a-fA-F]{64}$",
    "place": _PLACE,
    "number": "^[0-9]{1,9}$",
    "payee": _PAYEE,
}
_QUERY: Final[Mapping[str, str]] = {
    MIN_HEIGHT: _NUMBER,
    "from": f"{_PLACE}|{_NUMBER}",
    "before": _PLACE,
    "after": f"{_PLACE}|{_ACCOUNT}",
    "older_than": _PAYEE,
    "ended": "^(true|false)$",
    "judged": "^(true|false)$",
    "order": "^(newest|oldest)$",
    "receipts": "^(true|false)$",
    "format": "^(json|csv|jsonl|xlsx)$",
    "decimal": "^(comma|point)$",
    "period": "^[0-9]{4}(-[0-9]{2}){0,2}$",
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
    "digest": "^[0-9a-fA-F]{64}$",
    "time": _MOMENT,
    "height": _NUMBER,
    "status": "^(settled|rejected|expired|queued|held)$",
    "reason": "^[A-Z_]{1,40}$",
    "id": "^.{1,200}$",
}

ABOUT: Final = About(
    "Tallystick books",
    "History, statements and streams of a settlement network, made from certified blocks.",
    _PATH,
    _QUERY,
    (
        REQUEST_ID,
        {
            "name": MIN_HEIGHT_HEADER,
            "in": "header",
            "required": False,
            "description": f"The same as the parameter {MIN_HEIGHT}.",
            "schema": {"type": "string", "pattern": _NUMBER},
        },
    ),
)
