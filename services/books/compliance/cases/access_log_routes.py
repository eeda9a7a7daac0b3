"""Routes that read and verify the access log, and the wrapper that logs other routes' use."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Final

from aiohttp import web

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import PRINCIPAL, Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.access_recorder import AccessRecorder
from tallystick.services.books.api.dependencies import BOOKS, get_viewer
from tallystick.services.books.api.query_parameters import parse_time_parameter, read_query_params
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.api.table_export import EXPORTS
from tallystick.services.books.compliance.cases.access_log_queries import (
    AccessLogVerification,
    PageOfAccessLog,
    list_access_entries,
    require_log_institution,
    verify_access_log_chain,
)
from tallystick.services.books.compliance.cases.filters import Period, parse_access_query
from tallystick.services.books.database.store.access_log import AccessAction

RECORDER: Final = web.AppKey("access_recorder", AccessRecorder)
LOGGED_ROUTES: Final = frozenset(
    {"payees", "find_payees", "notes", "notices", "notice", "list_approvals", "get_approval"}
)
"""The routes that return names, notes, fraud alerts or approvals. Case routes log themselves."""
PERIOD_QUERY: Final = (
    (
        "since",
        "Start of the period: a date or time in the network's time zone, or Unix milliseconds.",
    ),
    ("until", "End of the period (exclusive), in the same formats as `since`."),
)
PAGE_QUERY: Final = (
    ("cursor", "The value of `next` on the previous page."),
    ("limit", "Page size, 1 to 200. Default: 50."),
)
NO_STORE: Final = {"Cache-Control": "no-store"}


ACCESS_LOG_ROUTES: Final = (
    Route(
        "access_log",
        "GET",
        "/v1/access-log",
        frozenset({Scope.COMPLIANCE}),
        "List your organization's sign-ins, views of personal data and decisions. Also requires "
        "read:own or read:all.",
        derive_model(PageOfAccessLog),
        query=(
            ("user", "The subject of a user's token."),
            ("action", "sign_in, view, export, change, decision or erasure."),
            *PERIOD_QUERY,
            *PAGE_QUERY,
        ),
        refusals=(RejectReason.BAD_REQUEST,),
    ),
    Route(
        "verify_access_log",
        "GET",
        "/v1/access-log/verification",
        frozenset({Scope.COMPLIANCE}),
        "Verify your organization's access log and case history. Also requires read:own or "
        "read:all.",
        derive_model(AccessLogVerification),
        query=(("head", "An earlier head, which the log must still contain."),),
        refusals=(RejectReason.BAD_REQUEST,),
    ),
)


def with_access_logging(handlers: Mapping[str, Handler]) -> dict[str, Handler]:
    """Return the handlers, with those of `LOGGED_ROUTES` writing an access log entry first."""

    def with_logging(handler: Handler) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            now_ms = request.app[BOOKS].now_ms()
            await request.app[RECORDER].try_record(
                get_viewer(request), AccessAction.VIEW, request.path, now_ms, request.query_string
            )
            return await handler(request)

        return handle

    return {
        name: with_logging(handler) if name in LOGGED_ROUTES else handler
        for name, handler in handlers.items()
    }


def has_compliance_scope(request: web.Request) -> bool:
    """Return whether the caller's token has the scope `compliance`."""
    return Scope.COMPLIANCE in request[PRINCIPAL].scopes


def parse_period(request: web.Request, query: Mapping[str, str]) -> Period:
    """Parse the parameters `since` and `until`."""
    zone = request.app[BOOKS].zone
    since, until = (
        parse_time_parameter(query[name], name, zone) if name in query else None
        for name in ("since", "until")
    )
    return since, until


async def list_access_log(request: web.Request) -> web.Response:
    """Return one page of the caller's access log."""
    deps = request.app[BOOKS]
    viewer = get_viewer(request)
    institution = require_log_institution(viewer, compliance=has_compliance_scope(request))
    params = read_query_params(request, frozenset(dict(ACCESS_LOG_ROUTES[0].query)))
    log_query = parse_access_query(params, parse_period(request, params))
    await request.app[RECORDER].record_view(viewer, request.path, "", deps.now_ms())
    page = await deps.books.database.read(
        list_access_entries, deps.books.keys, institution, log_query
    )
    return web.json_response(asdict(page), headers=NO_STORE)


async def verify_access_log(request: web.Request) -> web.Response:
    """Verify the caller's access log. It reads the whole log, so it counts as an export."""
    books = request.app[BOOKS].books
    viewer = get_viewer(request)
    institution = require_log_institution(viewer, compliance=has_compliance_scope(request))
    head = read_query_params(request, frozenset({"head"})).get("head", "")
    with request.app[EXPORTS].reserve(viewer.name, 1):
        result = await books.database.read(verify_access_log_chain, books.keys, institution, head)
    return web.json_response(asdict(result), headers=NO_STORE)


ACCESS_LOG_HANDLERS: Final[dict[str, Handler]] = {
    "access_log": list_access_log,
    "verify_access_log": verify_access_log,
}
