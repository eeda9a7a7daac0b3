"""Route table of the web interface. Adds the pages to the application that also serves the API."""

from collections.abc import Callable
from functools import partial
from typing import Final
from urllib.parse import quote

from aiohttp import hdrs, web

from tallystick.common.clock import unix_ms
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.middleware import PAGES
from tallystick.services.books.api.access_recorder import AccessRecorder
from tallystick.services.books.compliance import hold_review
from tallystick.services.books.compliance import overview as compliance
from tallystick.services.books.compliance.cases import access_log_pages as access_log
from tallystick.services.books.compliance.cases import blocked_amount_pages as blocked_amounts
from tallystick.services.books.compliance.cases import pages as cases
from tallystick.services.books.compliance.cases.pending_payments import list_payment_hits
from tallystick.services.books.compliance.controls import list_pages as control_lists
from tallystick.services.books.compliance.controls import pages as account_controls
from tallystick.services.books.compliance.fraud_alerts import pages as fraud_alerts
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.time_zones import load_time_zone
from tallystick.services.books.governance import pages as limits_and_roles
from tallystick.services.books.history import account_detail, account_list, downloads, search
from tallystick.services.books.history import pages as payments
from tallystick.services.books.payments import approval_pages as approvals
from tallystick.services.books.payments import control_signing, issuance, redemption, signed_actions
from tallystick.services.books.payments import form as payment_form
from tallystick.services.books.payments.form import TransactionSubmitter
from tallystick.services.books.payments.pending import deal_pages as deals
from tallystick.services.books.payments.pending import pages as pending_payments
from tallystick.services.books.payments.requests import form as request_form
from tallystick.services.books.payments.requests import pages as payment_requests
from tallystick.services.books.people import pages as payees
from tallystick.services.books.statements import proof_pages as statement_proofs
from tallystick.services.books.supervision import pages as supervision
from tallystick.services.books.treasury import pages as treasury
from tallystick.services.books.treasury.queues import actions as queue_actions
from tallystick.services.books.treasury.queues import pages as queue_page
from tallystick.services.books.web import login, oidc_routes
from tallystick.services.books.web.formatting import Zone
from tallystick.services.books.web.login_methods import SignIn
from tallystick.services.books.web.oidc_login import OidcSignIn
from tallystick.services.books.web.request_context import (
    WEB_DEPENDENCIES,
    Handler,
    PageHandler,
    PageRequest,
    WebDependencies,
    render_error_page,
    require_sign_in,
)
from tallystick.services.books.web.sessions import Sessions
from tallystick.services.books.web.templating import SECURITY_HEADERS, PageRenderer


async def show_home_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the home page: supervision for a supervisor, treasury for everyone else."""
    if page_request.viewer.everything:
        return await supervision.show_supervision_page(page_request)
    return await treasury.show_treasury_page(page_request)


_AUTHENTICATED_PAGES: Final[tuple[tuple[str, PageHandler], ...]] = (
    ("/", show_home_page),
    ("/compliance", compliance.show_worklist_page),
    ("/compliance/restrictions", control_lists.show_restrictions_page),
    ("/compliance/reports", control_lists.show_reported_payments_page),
    ("/compliance/incoming", control_lists.show_incoming_findings_page),
    (
        "/compliance/send",
        control_lists.show_restrictions_page,
    ),  # after the session expired during a POST
    ("/cases", cases.show_cases_page),
    ("/cases/{number}", cases.show_case_page),
    ("/cases/{number}/export", cases.download_case),
    ("/cases/{number}/blocked", blocked_amounts.show_blocked_amounts_page),
    ("/case-exports/{table}", cases.download_spreadsheet),
    ("/access-log", access_log.show_access_log_page),
    ("/waiting/{digest}", hold_review.show_case_page),
    ("/queue", queue_page.show_queue_page),
    ("/queue/{digest}", queue_actions.show_queued_payment_page),
    (
        "/queue/{digest}/send",
        queue_actions.show_queued_payment_page,
    ),  # after the session expired during a POST
    ("/rules", limits_and_roles.show_rules_page),
    ("/rules/limits", control_lists.show_limits_page),
    ("/rules/file", downloads.download_changes),
    ("/payments", payments.show_payments_page),
    ("/payments/file", downloads.download_payments),
    ("/payments/{place}", payments.show_payment_page),
    ("/payments/{place}/receipt", payments.download_receipt),
    # reached after sign-in if the session expired during a POST
    ("/payments/{place}/verdict", payments.show_payment_page),
    ("/approvals", approvals.show_approvals_page),
    ("/approvals/{approval}", approvals.show_approval_page),
    ("/pending", pending_payments.show_pending_page),
    ("/pending/{digest}", pending_payments.show_pending_payment_page),
    ("/accounts", account_list.show_accounts_page),
    ("/accounts/file", downloads.download_accounts),
    ("/accounts/{account}", treasury.show_account_page),
    ("/accounts/{account}/controls", account_controls.show_account_controls_page),
    ("/accounts/{account}/history", account_detail.show_history_page),
    ("/accounts/{account}/statement", account_detail.show_statement_page),
    ("/accounts/{account}/statement/file", account_detail.download_statement),
    ("/accounts/{account}/statement/proofs", statement_proofs.show_proofs_page),
    ("/accounts/{account}/statement/proven", statement_proofs.download_proven_statement),
    ("/payees", payees.show_payees_page),
    (
        "/payees/find",
        payees.show_payees_page,
    ),  # reached after sign-in if the session expired during a POST
    ("/payees/file", payees.show_payees_page),
    ("/payees/remove", payees.show_payees_page),
    ("/search", search.show_search_page),
)

_SIGNING_FORMS: Final[tuple[tuple[str, PageHandler, PageHandler], ...]] = (
    ("/ask", request_form.show_request_form, request_form.create_payment_request),
    ("/ask/signed", request_form.show_request_form, request_form.add_split_signature),
    ("/deals", deals.show_deal_form_page, deals.review_deal),
    ("/deals/sign", deals.show_deal_form_page, deals.prepare_commitment),
    ("/redeem", redemption.show_redemption_form, redemption.prepare_redemption),
    ("/issue", issuance.show_issuance_form, issuance.prepare_issuance),
    ("/submit", pending_payments.show_pending_page, signed_actions.submit_signed_action),
)
"""Each path with its handlers for GET and POST. A session that expires during a POST leads to the
GET handler after sign-in."""

_CONTROL_FORMS: Final[tuple[tuple[str, PageHandler], ...]] = (
    ("/approvals", approvals.prepare_approval),
    ("/approvals/{approval}", approvals.handle_approval_form),
    ("/accounts/{account}/controls", account_controls.prepare_restriction),
    ("/cases/{number}/blocked", blocked_amounts.handle_blocked_amount_form),
    ("/compliance/send", control_signing.submit_signed_control),
    ("/queue/{digest}", queue_actions.prepare_queue_action),
    ("/queue/{digest}/send", control_signing.submit_signed_control),
)


def register_pages(
    app: web.Application,
    books: Books,
    sign_in: SignIn,
    secret: bytes,
    time_zone: str = "UTC",
    now_ms: Callable[[], int] = unix_ms,
    submitter: TransactionSubmitter | None = None,
    issuers: OidcSignIn | None = None,
) -> None:
    """Register all web pages on `app`.

    Args:
        secret: Encrypts session cookies. It must be at least 16 bytes long and the same on all
            servers behind one host name.
        submitter: Submits transactions that are signed in the browser. None disables payments.
        issuers: Identity providers to offer in addition to token sign-in.
    """
    sessions = Sessions(secret)
    zone = Zone(load_time_zone(time_zone))
    renderer = PageRenderer(books.genesis, zone, sessions)
    recorder = AccessRecorder(books)
    app[WEB_DEPENDENCIES] = WebDependencies(
        books, sign_in, sessions, renderer, zone, now_ms, recorder, list_payment_hits, issuers
    )
    routes: list[tuple[str, str, Handler]] = [
        (hdrs.METH_GET, path, require_sign_in(handler)) for path, handler in _AUTHENTICATED_PAGES
    ]
    proofs_path = "/accounts/{account}/statement/proofs"
    routes += [
        (hdrs.METH_POST, proofs_path, require_sign_in(statement_proofs.request_proofs)),
        (
            hdrs.METH_POST,
            "/payments/{place}/verdict",
            require_sign_in(fraud_alerts.submit_disposition),
        ),
        (hdrs.METH_POST, "/cases", require_sign_in(cases.create_case)),
        (hdrs.METH_POST, "/cases/{number}", require_sign_in(cases.update_case)),
        (hdrs.METH_POST, "/payees", require_sign_in(payees.add_payee)),
        (hdrs.METH_POST, "/payees/find", require_sign_in(payees.search_payees)),
        (hdrs.METH_POST, "/payees/file", require_sign_in(payees.import_payee_file)),
        (hdrs.METH_POST, "/payees/remove", require_sign_in(payees.remove_payee)),
    ]
    if submitter is not None:
        app[payment_form.SUBMITTER] = submitter
        routes += _build_signing_routes()
    routes += [
        (hdrs.METH_GET, "/sign-in", login.show_sign_in_page),
        (hdrs.METH_POST, "/sign-in", login.sign_in),
        (hdrs.METH_GET, "/sign-in/with/{name}", oidc_routes.start_oidc_sign_in),
        (hdrs.METH_GET, "/sign-in/back", oidc_routes.handle_oidc_callback),
        (hdrs.METH_POST, "/sign-out", login.sign_out),
        (hdrs.METH_GET, "/static/{name}", renderer.statics.serve),
    ]
    routes += [
        (hdrs.METH_HEAD, path, handler) for method, path, handler in routes if method == "GET"
    ]
    for method, path, handler in routes:
        app.router.add_route(method, path, handler)
    page_routes = frozenset((method, path) for method, path, _ in routes)
    app.setdefault(PAGES, set()).update(page_routes)  # exempts these routes from API authentication
    app.middlewares.append(_render_not_found)
    app.on_response_prepare.append(partial(_set_page_headers, page_routes))


def _build_signing_routes() -> list[tuple[str, str, Handler]]:
    """Return the routes of the pages that sign and submit transactions."""
    pages = (
        (hdrs.METH_GET, "/pay", payment_form.show_payment_form),
        (hdrs.METH_POST, "/pay", payment_form.prepare_payment),
        (hdrs.METH_GET, "/pay/send", payment_form.show_payment_form),
        (hdrs.METH_POST, "/pay/send", payment_form.submit_payment),
        (hdrs.METH_POST, "/waiting/{digest}", hold_review.prepare_decision),
        (hdrs.METH_GET, "/waiting/{digest}/send", hold_review.show_case_page),
        (hdrs.METH_POST, "/waiting/{digest}/send", hold_review.submit_decision),
        (hdrs.METH_GET, "/pay/request", payment_form.show_payment_form),
        (hdrs.METH_POST, "/pay/request", payment_requests.show_payment_request),
        (hdrs.METH_GET, "/pay/request/sign", payment_form.show_payment_form),
        (hdrs.METH_POST, "/pay/request/sign", payment_requests.prepare_request_payment),
    )
    routes: list[tuple[str, str, Handler]] = [
        (method, path, require_sign_in(page)) for method, path, page in pages
    ]
    for path, show, submit in _SIGNING_FORMS:
        routes.append((hdrs.METH_GET, path, require_sign_in(show)))
        routes.append((hdrs.METH_POST, path, require_sign_in(submit)))
    pending_handler = require_sign_in(pending_payments.prepare_pending_action)
    routes.append((hdrs.METH_POST, "/pending/{digest}", pending_handler))
    routes += [(hdrs.METH_POST, path, require_sign_in(page)) for path, page in _CONTROL_FORMS]
    return routes


@web.middleware
async def _render_not_found(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Render an HTML 404 page for browsers. API clients get the API's own error response."""
    try:
        return await handler(request)
    except web.HTTPNotFound:
        page, _, fragment = request.path.partition("#")
        if page == "/pay" and fragment:  # an email client has percent-encoded the link's "#"
            location = f"/pay#{quote(fragment, safe=':', errors='replace')}"
            return web.Response(status=303, headers={**SECURITY_HEADERS, hdrs.LOCATION: location})
        accepts_html = "text/html" in request.headers.get(hdrs.ACCEPT, "")
        if not accepts_html or request.path.startswith("/v1/"):
            raise
        dependencies = request.app[WEB_DEPENDENCIES]
        identity = dependencies.sessions.get_identity(request, dependencies.now_ms())
        response = render_error_page(request, RejectReason.NOT_FOUND, "", identity)
        response.headers.update(SECURITY_HEADERS)
        return response


async def _set_page_headers(
    page_routes: frozenset[tuple[str, str]], request: web.Request, response: web.StreamResponse
) -> None:
    """Set the security and cache headers on page responses, overriding the application's
    defaults.
    """
    resource = request.match_info.route.resource
    if resource is None or (request.method, resource.canonical) not in page_routes:
        return
    response.headers.update(SECURITY_HEADERS)
    if resource.canonical != "/static/{name}":
        response.headers[hdrs.CACHE_CONTROL] = "no-store"
