"""Route table of the web interface. Adds the pages to the application that also serves the API."""

from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import quote

from aiohttp import hdrs, web

from tallystick.common.clock import unix_ms
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.middleware import PAGES
from tallystick.services.books.access_recorder import AccessRecorder
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.time_zones import zone_of
from tallystick.services.books.web import (
    access_log,
    account_controls,
    account_detail,
    account_list,
    blocked_amounts,
    cases,
    compliance,
    control_lists,
    control_signing,
    deals,
    downloads,
    fraud_alerts,
    hold_review,
    limits_and_roles,
    login,
    oidc_routes,
    payees,
    payment_form,
    payment_requests,
    payments,
    pending_payments,
    queue_actions,
    queue_page,
    redemption,
    request_form,
    search,
    signed_actions,
    statement_proofs,
    supervision,
    treasury,
)
from tallystick.services.books.web.formatting import Zone
from tallystick.services.books.web.login_methods import SignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn
from tallystick.services.books.web.payment_form import TransactionSubmitter
from tallystick.services.books.web.request_context import (
    SHARED,
    Handler,
    PageHandler,
    PageRequest,
    WebDependencies,
    problem,
    require_sign_in,
)
from tallystick.services.books.web.sessions import Sessions
from tallystick.services.books.web.templating import HEADERS, PageRenderer


async def home_page(visit: PageRequest) -> web.StreamResponse:
    """Render the home page: supervision for a supervisor, treasury for everyone else."""
    if visit.viewer.everything:
        return await supervision.overview(visit)
    return await treasury.overview(visit)


_AUTHENTICATED_PAGES: Final[tuple[tuple[str, PageHandler], ...]] = (
    ("/", home_page),
    ("/compliance", compliance.worklist),
    ("/compliance/restrictions", control_lists.restricted),
    ("/compliance/reports", control_lists.reported),
    ("/compliance/incoming", control_lists.incoming),
    ("/compliance/send", control_lists.restricted),  # after the session expired during a POST
    ("/cases", cases.listed),
    ("/cases/{number}", cases.show),
    ("/cases/{number}/export", cases.download),
    ("/cases/{number}/blocked", blocked_amounts.show),
    ("/case-exports/{table}", cases.spreadsheet),
    ("/access-log", access_log.listed),
    ("/waiting/{digest}", hold_review.show_case),
    ("/queue", queue_page.overview),
    ("/queue/{digest}", queue_actions.show),
    ("/queue/{digest}/send", queue_actions.show),  # after the session expired during a POST
    ("/rules", limits_and_roles.in_force),
    ("/rules/limits", control_lists.limits),
    ("/rules/file", downloads.changes_file),
    ("/payments", payments.listed),
    ("/payments/file", downloads.payments_file),
    ("/payments/{place}", payments.one),
    ("/payments/{place}/receipt", payments.receipt),
    # reached after sign-in if the session expired during a POST
    ("/payments/{place}/verdict", payments.one),
    ("/pending", pending_payments.listed),
    ("/pending/{digest}", pending_payments.one),
    ("/accounts", account_list.listed),
    ("/accounts/file", downloads.accounts_file),
    ("/accounts/{account}", treasury.account),
    ("/accounts/{account}/controls", account_controls.show),
    ("/accounts/{account}/history", account_detail.history),
    ("/accounts/{account}/statement", account_detail.statement),
    ("/accounts/{account}/statement/file", account_detail.statement_file),
    ("/accounts/{account}/statement/proofs", statement_proofs.shown),
    ("/accounts/{account}/statement/proven", statement_proofs.file),
    ("/payees", payees.listed),
    ("/payees/find", payees.listed),  # reached after sign-in if the session expired during a POST
    ("/payees/file", payees.listed),
    ("/payees/remove", payees.listed),
    ("/search", search.search),
)

_SIGNING_FORMS: Final[tuple[tuple[str, PageHandler, PageHandler], ...]] = (
    ("/ask", request_form.form, request_form.make),
    ("/ask/signed", request_form.form, request_form.add_signature),
    ("/deals", deals.form, deals.review),
    ("/deals/sign", deals.form, deals.prepare),
    ("/redeem", redemption.form, redemption.prepare),
    ("/submit", pending_payments.listed, signed_actions.send),
)
"""Each path with its handlers for GET and POST. A session that expires during a POST leads to the
GET handler after sign-in."""

_CONTROL_FORMS: Final[tuple[tuple[str, PageHandler], ...]] = (
    ("/accounts/{account}/controls", account_controls.prepare),
    ("/cases/{number}/blocked", blocked_amounts.act),
    ("/compliance/send", control_signing.send),
    ("/queue/{digest}", queue_actions.prepare),
    ("/queue/{digest}/send", control_signing.send),
)


def add_pages(
    app: web.Application,
    books: Books,
    sign_in: SignIn,
    secret: bytes,
    time_zone: str = "UTC",
    now_ms: Callable[[], int] = unix_ms,
    pays: TransactionSubmitter | None = None,
    issuers: IssuerSignIn | None = None,
) -> None:
    """Register all web pages on `app`.

    Args:
        secret: Encrypts session cookies. It must be at least 16 bytes long and the same on all
            servers behind one host name.
        pays: Submits transactions that are signed in the browser. None disables payments.
        issuers: Identity providers to offer in addition to token sign-in.
    """
    sessions, zone = Sessions(secret), Zone(zone_of(time_zone))
    rendering = PageRenderer(books.genesis, zone, sessions)
    recorder = AccessRecorder(books)
    app[SHARED] = WebDependencies(
        books, sign_in, sessions, rendering, zone, now_ms, recorder, issuers
    )
    routes: list[tuple[str, str, Handler]] = [
        (hdrs.METH_GET, path, require_sign_in(handler)) for path, handler in _AUTHENTICATED_PAGES
    ]
    wish = "/accounts/{account}/statement/proofs"
    routes += [
        (hdrs.METH_POST, wish, require_sign_in(statement_proofs.request_proofs)),
        (hdrs.METH_POST, "/payments/{place}/verdict", require_sign_in(fraud_alerts.judge)),
        (hdrs.METH_POST, "/cases", require_sign_in(cases.create)),
        (hdrs.METH_POST, "/cases/{number}", require_sign_in(cases.change)),
        (hdrs.METH_POST, "/payees", require_sign_in(payees.add)),
        (hdrs.METH_POST, "/payees/find", require_sign_in(payees.find)),
        (hdrs.METH_POST, "/payees/file", require_sign_in(payees.import_payee_file)),
        (hdrs.METH_POST, "/payees/remove", require_sign_in(payees.remove)),
    ]
    if pays is not None:
        app[payment_form.PAYING] = pays
        routes += [
            (hdrs.METH_GET, "/pay", require_sign_in(payment_form.form)),
            (hdrs.METH_POST, "/pay", require_sign_in(payment_form.prepare)),
            (hdrs.METH_GET, "/pay/send", require_sign_in(payment_form.form)),
            (hdrs.METH_POST, "/pay/send", require_sign_in(payment_form.send)),
            (hdrs.METH_POST, "/waiting/{digest}", require_sign_in(hold_review.prepare)),
            (hdrs.METH_GET, "/waiting/{digest}/send", require_sign_in(hold_review.show_case)),
            (hdrs.METH_POST, "/waiting/{digest}/send", require_sign_in(hold_review.send)),
            (hdrs.METH_GET, "/pay/request", require_sign_in(payment_form.form)),
            (hdrs.METH_POST, "/pay/request", require_sign_in(payment_requests.show)),
            (hdrs.METH_GET, "/pay/request/sign", require_sign_in(payment_form.form)),
            (hdrs.METH_POST, "/pay/request/sign", require_sign_in(payment_requests.prepare)),
        ]
        for path, show, submit in _SIGNING_FORMS:
            routes.append((hdrs.METH_GET, path, require_sign_in(show)))
            routes.append((hdrs.METH_POST, path, require_sign_in(submit)))
        routes.append(
            (hdrs.METH_POST, "/pending/{digest}", require_sign_in(pending_payments.prepare))
        )
        routes += [(hdrs.METH_POST, path, require_sign_in(page)) for path, page in _CONTROL_FORMS]
    routes += [
        (hdrs.METH_GET, "/sign-in", login.sign_in_page),
        (hdrs.METH_POST, "/sign-in", login.sign_in),
        (hdrs.METH_GET, "/sign-in/with/{name}", oidc_routes.begin),
        (hdrs.METH_GET, "/sign-in/back", oidc_routes.oidc_callback),
        (hdrs.METH_POST, "/sign-out", login.sign_out),
        (hdrs.METH_GET, "/static/{name}", rendering.statics.answer),
    ]
    routes += [
        (hdrs.METH_HEAD, path, handler) for method, path, handler in routes if method == "GET"
    ]
    for method, path, handler in routes:
        app.router.add_route(method, path, handler)
    ours = frozenset((method, path) for method, path, _ in routes)
    app.setdefault(PAGES, set()).update(ours)  # exempts these routes from API authentication
    app.middlewares.append(_missing_pages)
    app.on_response_prepare.append(partial(_set_headers, ours))


@web.middleware
async def _missing_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Render an HTML 404 page for browsers. API clients get the API's own error response."""
    try:
        return await handler(request)
    except web.HTTPNotFound:
        page, _, fragment = request.path.partition("#")
        if page == "/pay" and fragment:  # an email client has percent-encoded the link's "#"
            location = f"/pay#{quote(fragment, safe=':', errors='replace')}"
            return web.Response(status=303, headers={**HEADERS, hdrs.LOCATION: location})
        if "text/html" not in request.headers.get(hdrs.ACCEPT, "") or request.path.startswith(
            "/v1/"
        ):
            raise
        shared = request.app[SHARED]
        identity = shared.sessions.of(request, shared.now_ms())
        response = problem(request, RejectReason.NOT_FOUND, "", identity)
        response.headers.update(HEADERS)
        return response


async def _set_headers(
    ours: frozenset[tuple[str, str]], request: web.Request, response: web.StreamResponse
) -> None:
    """Set the security and cache headers on page responses, overriding the application's
    defaults.
    """
    resource = request.match_info.route.resource
    if resource is None or (request.method, resource.canonical) not in ours:
        return
    response.headers.update(HEADERS)
    if resource.canonical != "/static/{name}":
        response.headers[hdrs.CACHE_CONTROL] = "no-store"
