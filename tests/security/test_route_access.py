"""Calls every route of every server with every kind of token.

The routes come from each running application's router, so a route that `ACCESS` does not list
fails the test. A row gives the status for each caller that passes the access check; every other
caller must be refused. What a permitted caller sees inside a response is tested in `test_roles`
and `test_books_roles`.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.server.auth.tokens import Scope
from tallystick.services.books.web.request_context import WEB_DEPENDENCIES
from tallystick.services.books.web.sessions import CSRF_COOKIE, SESSION_COOKIE
from tests.security.servers import GATEWAY_SUBJECT, RunningServer, run_all_servers
from tests.security.stage import NOW_MS


@dataclass(frozen=True)
class Caller:
    """A kind of token. By default it belongs to the payer's bank."""

    scopes: str
    bank: str | None = "own"
    account: str | None = None
    subject: str = "tester"
    is_expired: bool = False

    def token(self, server: RunningServer) -> str:
        bank = {"own": server.bank, "other": server.other_bank, None: None}[self.bank]
        account = {"own": server.account, "other": server.other_account, None: b""}[self.account]
        claims = {"accounts": [account.hex()]} if account else {}
        claims |= {"exp": 1} if self.is_expired else {}
        return server.token(self.scopes, bank, sub=self.subject, **claims)


BANK_SCOPES = "submit read:own gateway compliance"
CALLERS: Mapping[str, Caller | None] = {
    "anonymous": None,
    "expired": Caller(BANK_SCOPES, is_expired=True),
    "no scope": Caller(""),
    "submit": Caller("submit"),
    "read:own": Caller("read:own"),
    "read:all": Caller("read:all", bank=None),
    "read:accounts": Caller("read:accounts", account="own"),
    "read:metrics": Caller("read:metrics", bank=None),
    "operate": Caller("operate", bank=None),
    "gateway": Caller("gateway"),
    "compliance": Caller("compliance"),
    "bank": Caller(BANK_SCOPES),
    "other bank": Caller(BANK_SCOPES, bank="other", subject=GATEWAY_SUBJECT),
    "bank's app": Caller("submit read:own"),
    "gateway's subject": Caller("submit read:own", subject=GATEWAY_SUBJECT),
    "officer": Caller("read:own compliance"),
    "supervisor": Caller("read:all compliance", bank=None),
    "shop": Caller("submit read:accounts", account="own"),
    "shop with bank scopes": Caller(
        "submit read:accounts gateway compliance", account="own", subject=GATEWAY_SUBJECT
    ),
    "other shop": Caller("submit read:accounts", bank="other", account="other"),
}

EVERYONE = set(CALLERS)
AUTHENTICATED = EVERYONE - {"anonymous", "expired"}
SUPERVISORS = {"read:all", "supervisor"}
OWN_BANK_PAYERS = {"bank", "bank's app", "gateway's subject"}
OWN_BANK = OWN_BANK_PAYERS | {"read:own", "officer"}
BANKS = OWN_BANK | {"other bank"}
INSTITUTIONS = BANKS | SUPERVISORS
SHOP = {"shop", "shop with bank scopes"}
CUSTOMER = SHOP | {"read:accounts"}
OWNERS = OWN_BANK | CUSTOMER | SUPERVISORS
"""Callers that may read the payer's account."""
OTHER_BANK_CALLERS = {"other bank", "other shop"}
READERS = OWNERS | OTHER_BANK_CALLERS
SUBMITTERS = OWN_BANK_PAYERS | SHOP | OTHER_BANK_CALLERS | {"submit"}
NETWORK = SUBMITTERS | INSTITUTIONS | {"operate"}
"""Callers that may read what the whole network shares."""
APPROVERS = READERS - SUPERVISORS
MONITORS = SUPERVISORS | {"read:metrics"}
DISPOSITION_WRITERS = {"bank", "officer", "supervisor"}
OWN_OFFICERS = {"bank", "officer"}
OFFICERS = OWN_OFFICERS | {"other bank"}

Row = dict[str, int]


def allow(callers: set[str], status: int = 200) -> Row:
    """Return the cells of callers that pass the access check. A status other than 200 says that
    the test's request is incomplete (400, 422) or names something that does not exist (404)."""
    return dict.fromkeys(callers, status)


def for_routes(row: Row, *routes: str) -> dict[str, Row]:
    return dict.fromkeys(routes, row)


HEALTH = for_routes(allow(EVERYONE), "GET /healthz", "GET /readyz")
COMMON = HEALTH | {"GET /openapi.json": allow(EVERYONE), "GET /metrics": allow(MONITORS)}
HIDDEN_FROM_STRANGERS = allow(OWNERS) | allow(OTHER_BANK_CALLERS, 404)
OWN_CASE = allow(OWN_OFFICERS) | allow({"other bank"}, 404)

INCOMING = {"GET /v1/incoming-findings": allow(SUPERVISORS, 400)}  # the request names no block
LEDGER_READS = {
    **for_routes(
        allow(OWNERS - {"read:accounts"}),
        "GET /v1/receipts/{account}/{id}",
        "GET /v1/transactions/{account}/{id}",
        "GET /v1/absences/{account}/{id}",
    ),
    **for_routes(
        allow(OWNERS),
        "GET /v1/accounts/{account}",
        "GET /v1/accounts/{account}/limits",
        "GET /v1/accounts/{account}/pending/{id}",
        "GET /v1/accounts/{account}/deal",
        "GET /v1/records",
    ),
    "GET /v1/accounts/{account}/controls": allow(OWN_BANK | SUPERVISORS),
    **for_routes(
        allow(NETWORK),
        "GET /v1/accounts/{account}/addresses/{address}",
        "GET /v1/history/consistency",
        "GET /v1/history/links",
        "GET /v1/genesis",
    ),
    "GET /v1/status": allow(NETWORK | CUSTOMER),
    "GET /v1/epochs": allow(NETWORK | CUSTOMER),
    **for_routes(
        allow(SUPERVISORS),
        "GET /v1/blocks",
        "GET /v1/blocks/{height}",
        "GET /v1/why-stalled",
        "GET /v1/evidence",
    ),
}
CLIENTS = {"GET /v1/clients": allow(INSTITUTIONS | {"operate"})}
NODE = {
    **COMMON,
    **CLIENTS,
    **LEDGER_READS,
    **INCOMING,
    "POST /v1/transactions": allow(SUBMITTERS - OTHER_BANK_CALLERS),
    "GET /v1/feed": allow(INSTITUTIONS, 400),  # the network is not confidential
    "POST /v1/assessments": allow(INSTITUTIONS, 400),  # the request has no key proof
    "POST /v1/accounts/{account}/ids": allow(OWN_BANK | SUPERVISORS),
    **for_routes(
        allow(NETWORK),
        "GET /v1/banks/{bank}/keys",
        "GET /v1/accounts/{account}/keys/{key}",
        "GET /v1/checkpoints/latest",
        "GET /v1/checkpoints/{height}",
    ),
    **for_routes(
        allow({"operate"}),
        "POST /v1/operations/hand-over",
        "POST /v1/operations/ready",
        "GET /v1/operations/backup",
    ),
}
BOOKS_API = {
    **COMMON,
    **CLIENTS,
    **for_routes(allow(NETWORK | CUSTOMER), "GET /v1/status", "GET /v1/genesis"),
    **for_routes(
        allow(READERS),
        "GET /v1/accounts",
        "GET /v1/payments",
        "GET /v1/waiting",
        "GET /v1/changes",
        "GET /v1/stream",
        "GET /v1/webhooks",
        "POST /v1/ethereum",
    ),
    **for_routes(
        allow(OWNERS),
        "GET /v1/accounts/{account}/balances",
        "GET /v1/accounts/{account}/history",
        "GET /v1/accounts/{account}/statement",
        "GET /v1/accounts/{account}/stream",
        "GET /v1/accounts/{account}/requests/{commitment}",
        "GET /v1/payments/{account}/{id}",
        "GET /v1/receipts/{account}/{id}",
    ),
    **for_routes(allow(READERS), "GET /v1/pending", "GET /v1/limits"),
    **for_routes(
        allow(INSTITUTIONS),
        "GET /v1/limits/changes",
        "GET /v1/bank-roles/changes",
        "GET /v1/restrictions",
        "GET /v1/restrictions/changes",
        "GET /v1/incoming-findings",
    ),
    # The request names no asset.
    **for_routes(allow(INSTITUTIONS, 400), "GET /v1/queue", "GET /v1/liquidity"),
    "GET /v1/calendar": allow(READERS, 400),
    "GET /v1/gridlock": allow(SUPERVISORS),
    "POST /v1/limits/replay": allow(INSTITUTIONS, 400),
    "GET /v1/accounts/{account}/customer": allow(OWN_BANK | SUPERVISORS),
    # The account did not receive the payment at this position.
    "GET /v1/accounts/{account}/returns/{place}": allow(OWNERS, 404),
    **for_routes(HIDDEN_FROM_STRANGERS, "GET /v1/payments/{place}", "GET /v1/receipts/{place}"),
    "GET /v1/accounts/{account}/statement/proven": allow(OWN_BANK | SUPERVISORS, 404),
    "PUT /v1/accounts/{account}/proofs": allow(OWN_BANK | SUPERVISORS),
    "PUT /v1/references": allow(OWN_BANK),
    "GET /v1/payments/{account}/{id}/notes": allow(INSTITUTIONS),
    "POST /v1/payments/{account}/{id}/notes": allow(INSTITUTIONS),
    "POST /v1/webhooks": allow(READERS, 400),
    **for_routes(
        allow(READERS, 404),
        "DELETE /v1/webhooks/{number}",
        "POST /v1/webhooks/{number}/secret",
        "POST /v1/webhooks/{number}/test",
        "GET /v1/webhooks/{number}/undelivered",
        "POST /v1/webhooks/{number}/undelivered",
    ),
    "GET /v1/approvals": allow(APPROVERS),
    "GET /v1/approvals/{approval}": allow(APPROVERS, 404),
    # `test_approvals.py` covers complete requests.
    **for_routes(
        allow(SUBMITTERS, 400),
        "POST /v1/approvals",
        "POST /v1/approvals/{approval}/signatures",
        "POST /v1/approvals/{approval}/decline",
    ),
    "GET /v1/payees": allow(BANKS),
    "POST /v1/payees/find": allow(BANKS),
    "POST /v1/payees": allow(OWN_BANK_PAYERS | {"other bank"}, 400),
    "DELETE /v1/payees/{payee}": allow(OWN_BANK_PAYERS | {"other bank"}, 404),
    "GET /v1/notices": allow(INSTITUTIONS),
    "GET /v1/notices/{place}": allow(OWN_BANK | SUPERVISORS) | allow({"other bank"}, 404),
    "PUT /v1/notices/{place}/verdict": allow(DISPOSITION_WRITERS) | allow({"other bank"}, 404),
    **for_routes(allow(OFFICERS), "GET /v1/cases", "GET /v1/case-exports/{table}"),
    "POST /v1/cases": allow(OWN_OFFICERS),
    **for_routes(
        OWN_CASE,
        "GET /v1/cases/{number}",
        "GET /v1/cases/{number}/export",
        "POST /v1/cases/{number}/history",
    ),
    **for_routes(
        allow(OFFICERS | DISPOSITION_WRITERS),
        "GET /v1/access-log",
        "GET /v1/access-log/verification",
    ),
}

NOT_FOUND_FOR_OTHERS = allow(AUTHENTICATED, 404) | allow(OWNERS)
PAGES = {
    # A session without a read scope opens these pages, and they are empty.
    **for_routes(
        allow(AUTHENTICATED),
        "GET /",
        "GET /compliance",
        "GET /rules",
        "GET /rules/file",
        "GET /payments",
        "GET /payments/file",
        "GET /accounts",
        "GET /accounts/file",
        "GET /pay",
        "GET /pay/send",
        "GET /pay/request",
        "GET /pay/request/sign",
        "GET /ask",
        "GET /ask/signed",
        "GET /deals",
        "GET /deals/sign",
        "GET /pending",
        "GET /issue",
        "GET /redeem",
        "GET /submit",
    ),
    **for_routes(
        allow(OWNERS),
        "GET /accounts/{account}",
        "GET /accounts/{account}/history",
        "GET /accounts/{account}/statement",
        "GET /accounts/{account}/statement/file",
    ),
    "GET /search": allow(AUTHENTICATED),
    "GET /accounts/{account}/statement/proofs": allow(OWN_BANK | SUPERVISORS),
    "POST /accounts/{account}/statement/proofs": allow(OWN_BANK | SUPERVISORS, 303),
    "GET /accounts/{account}/statement/proven": allow(OWN_BANK | SUPERVISORS, 404),
    **for_routes(
        NOT_FOUND_FOR_OTHERS,
        "GET /waiting/{digest}",
        "GET /waiting/{digest}/send",
        "GET /payments/{place}",
        "GET /payments/{place}/verdict",
    ),
    "GET /payments/{place}/receipt": NOT_FOUND_FOR_OTHERS,
    "POST /payments/{place}/verdict": allow(DISPOSITION_WRITERS, 303) | allow({"other bank"}, 404),
    **for_routes(
        allow(BANKS),
        "GET /payees",
        "GET /payees/find",
        "GET /payees/file",
        "GET /payees/remove",
        "POST /payees/find",
    ),
    **for_routes(allow(OWN_BANK_PAYERS | {"other bank"}, 400), "POST /payees", "POST /payees/file"),
    "POST /payees/remove": allow(OWN_BANK_PAYERS | {"other bank"}, 404),
    **for_routes(
        allow(SUBMITTERS, 400),
        "POST /pay",
        "POST /pay/send",
        "POST /pay/request/sign",
        "POST /ask",
        "POST /ask/signed",
        "POST /deals",
        "POST /deals/sign",
        "POST /approvals",
        "POST /issue",
        "POST /redeem",
        "POST /submit",
    ),
    # The digest is that of a review hold. `test_instruction_pages.py` covers the parties.
    "GET /pending/{digest}": allow(AUTHENTICATED, 404),
    "POST /pending/{digest}": allow(SUBMITTERS, 404),
    **for_routes(
        allow(SUBMITTERS, 404) | allow(OWN_BANK_PAYERS | SHOP, 400),
        "POST /waiting/{digest}",
        "POST /waiting/{digest}/send",
    ),
    **for_routes(allow(OFFICERS), "GET /cases", "GET /case-exports/{table}"),
    "POST /cases": allow(OFFICERS, 400),
    **for_routes(OWN_CASE, "GET /cases/{number}", "GET /cases/{number}/export"),
    "POST /cases/{number}": OWN_CASE | allow(OWN_OFFICERS, 400),
    "GET /cases/{number}/blocked": OWN_CASE,
    "POST /cases/{number}/blocked": allow({"bank"}, 400) | allow({"other bank"}, 404),
    **for_routes(
        allow(INSTITUTIONS),
        "GET /rules/limits",
        "GET /compliance/restrictions",
        "GET /compliance/incoming",
        "GET /compliance/reports",
        "GET /compliance/send",
    ),
    "GET /accounts/{account}/controls": allow(OWN_BANK | SUPERVISORS),
    "POST /accounts/{account}/controls": allow(OWN_BANK_PAYERS, 400),
    "POST /compliance/send": allow(OWN_BANK_PAYERS | {"other bank"}, 400),
    "GET /approvals": allow(APPROVERS),
    "GET /approvals/{approval}": allow(APPROVERS, 404),
    "POST /approvals/{approval}": allow(APPROVERS & SUBMITTERS, 404),
    "GET /queue": allow(INSTITUTIONS),
    **for_routes(allow(AUTHENTICATED, 404), "GET /queue/{digest}", "GET /queue/{digest}/send"),
    "POST /queue/{digest}": allow(OWN_BANK_PAYERS | {"other bank"}, 404),
    "POST /queue/{digest}/send": allow(OWN_BANK_PAYERS | {"other bank"}, 400),
    "GET /access-log": allow(OFFICERS | DISPOSITION_WRITERS),
    "POST /pay/request": allow(SUBMITTERS),
    "GET /sign-in": allow(EVERYONE) | allow(AUTHENTICATED, 303),
    "POST /sign-in": allow(EVERYONE, 400) | allow(AUTHENTICATED, 303),
    **for_routes(allow(EVERYONE, 404), "GET /sign-in/with/{name}", "GET /sign-in/back"),
    "POST /sign-out": allow(EVERYONE, 303),
    "GET /static/{name}": allow(EVERYONE),
}

GATEWAY_USERS = {"gateway", "bank", "gateway's subject"}
ACCESS: Mapping[str, Mapping[str, Row]] = {
    "node": NODE,
    "observer": COMMON | for_routes(allow(SUPERVISORS), *LEDGER_READS, *CLIENTS) | INCOMING,
    "books": BOOKS_API | PAGES,
    "web3": {
        **for_routes(allow(READERS), "POST /", "POST /{token}"),
        **for_routes(allow(READERS, 101), "GET /", "GET /{token}"),
        **for_routes(allow(EVERYONE, 204), "OPTIONS /", "OPTIONS /{token}"),
        "GET /metrics": allow(MONITORS),
    },
    "gateway": {
        **COMMON,
        "GET /metrics": allow(MONITORS | OWN_BANK),
        "POST /v1/iso20022": allow(GATEWAY_USERS, 422),
        "GET /v1/iso20022/{uetr}": allow(GATEWAY_USERS | OWN_BANK, 404),
        "POST /v1/iso20022/passed": allow(EVERYONE, 204),
    },
    # The fraud service and the relay have no authentication; they listen on loopback by default.
    "fraud": HEALTH | {"GET /metrics": allow(EVERYONE), "POST /v1/scores": allow(EVERYONE, 503)},
    "relay": HEALTH | {"GET /metrics": allow(EVERYONE)},
}

QUERIES = {
    "GET /v1/absences/{account}/{id}": f"digest={'00' * 32}&valid_until_ms={NOW_MS}",
    "GET /v1/accounts/{account}/deal": f"request={'00' * 32}&counterparty={'00' * 20}",
    "GET /v1/records": "name=account/$account",
    "GET /v1/blocks": "from=1",
    "GET /v1/history/links": "from=1",
    "GET /v1/history/consistency": "from=1&to=2",
    "POST /v1/operations/ready": "level=2",
    "GET /search": "q=Acme",
    "GET /accounts/{account}/statement/proofs": "period=2026-01-05",
    "POST /accounts/{account}/statement/proofs": "period=2026-01-05",
    "GET /accounts/{account}/statement/proven": "period=2026-01-05",
}
RPC = '{"jsonrpc": "2.0", "id": 1, "method": "eth_chainId"}'
BODIES = {
    "POST /v1/transactions": '{"transactions": ["$signed"]}',
    "POST /v1/accounts/{account}/ids": '{"ids": ["$id"]}',
    "PUT /v1/references": '{"references": [{"account": "$account", "id": "$id", "reference": "a"}]}',
    "POST /v1/payments/{account}/{id}/notes": '{"text": "checked"}',
    "POST /v1/payees/find": '{"texts": ["Acme"]}',
    "PUT /v1/notices/{place}/verdict": '{"is_fraud": true}',
    "POST /v1/cases": '{"account": "$account", "reason": "checked"}',
    "POST /v1/cases/{number}/history": '{"action": "note", "text": "checked"}',
    "POST /v1/ethereum": RPC,
    "POST /": RPC,
    "POST /{token}": RPC,
}
FORM_FIELDS = {"fraud": "yes", "id": "00" * 16}
WEBSOCKET = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Key": "A" * 22 + "==",
    "Sec-WebSocket-Version": "13",
}
BROWSER = "a-browser"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, RunningServer]]:
    with run_all_servers(tmp_path_factory.mktemp("servers")) as running:
        yield running


@pytest.mark.control("PCI 7.3.3", "the tests fail if a route is missing from the access table")
@pytest.mark.parametrize("name", ACCESS)
def test_access_table_lists_exactly_served_routes(
    servers: dict[str, RunningServer], name: str
) -> None:
    assert servers[name].served_routes() == set(ACCESS[name])


def test_access_table_covers_every_server_and_scope(servers: dict[str, RunningServer]) -> None:
    assert set(servers) == set(ACCESS)
    assert {caller.scopes for caller in CALLERS.values() if caller} >= set(Scope)


@pytest.mark.control(
    "PCI 7.2.1", "each kind of token grants access only to the routes that it needs"
)
@pytest.mark.parametrize(
    ("name", "route"), [(name, route) for name, table in ACCESS.items() for route in table]
)
def test_route_status_matches_access_table(
    servers: dict[str, RunningServer], name: str, route: str
) -> None:
    server, is_page = servers[name], name == "books" and route in PAGES
    default_statuses = allow(EVERYONE, 303 if is_page else 401) | allow(AUTHENTICATED, 403)
    statuses = {}
    with closing(server.connect()) as connection:
        for caller, kind in CALLERS.items():
            token = "" if kind is None else kind.token(server)
            build_request = _build_page_request if is_page else _build_api_request
            statuses[caller] = _fetch_status(connection, *build_request(server, route, token))
    expected = default_statuses | ACCESS[name][route]
    mismatches = [
        f"{caller_name}: {statuses[caller_name]}"
        for caller_name in CALLERS
        if statuses[caller_name] != expected[caller_name]
    ]
    assert not mismatches, ", ".join(mismatches)


Request = tuple[str, str, str | None, dict[str, str]]
"""Method, path, body and headers."""


def _build_api_request(server: RunningServer, route: str, token: str) -> Request:
    method, path = _parse_route(route)
    headers = {"Content-Type": "application/json"}
    if method == "GET" and path in ("/", "/{token}"):
        headers |= WEBSOCKET
    if token and "{token}" not in path:
        headers["Authorization"] = f"Bearer {token}"
    return (
        method,
        _fill_placeholders(path, server, token),
        _fill_placeholders(BODIES.get(route, ""), server),
        headers,
    )


def _build_page_request(server: RunningServer, route: str, token: str) -> Request:
    """Return the request of a browser that has signed in with the token, if it is valid."""
    method, path = _parse_route(route)
    pages, cookie = server.app[WEB_DEPENDENCIES], f"{CSRF_COOKIE}={BROWSER}"
    with suppress(Refused):
        cookie += (
            f"; {SESSION_COOKIE}={pages.sessions.encrypt_session(pages.sign_in.identify(token))}"
        )
    fields = FORM_FIELDS | {"mark": pages.sessions.csrf_token(BROWSER), "token": token}
    headers = {"Cookie": cookie, "Content-Type": "application/x-www-form-urlencoded"}
    return (
        method,
        _fill_placeholders(path, server),
        urlencode(fields) if method == "POST" else None,
        headers,
    )


def _parse_route(route: str) -> tuple[str, str]:
    method, path = route.split()
    return method, f"{path}?{QUERIES[route]}" if route in QUERIES else path


def _fill_placeholders(text: str, server: RunningServer, token: str = "") -> str:
    """Replace `{name}` and `$name` with the server's values."""
    values = {**server.values, "account": server.account.hex(), "token": token or "a.b.c"}
    values["approval"] = "00" * 32
    return re.sub(r"\{(\w+)\}|\$(\w+)", lambda match: values[match[1] or match[2]], text)


def _fetch_status(
    connection: HTTPConnection, method: str, path: str, body: str | None, headers: dict[str, str]
) -> int:
    connection.request(method, path, body or None, headers)
    response = connection.getresponse()
    if response.status == 101 or response.headers.get_content_type() == "text/event-stream":
        response.close()
        connection.close()  # the next request reconnects
    else:
        response.read()
    return response.status
