"""Request context for web pages, the session check that runs before each page, and the mapping from
errors to error pages.

The pages themselves are listed in `routes`.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Concatenate, Final, ParamSpec, TypeAlias, TypeVar
from urllib.parse import urlencode

import structlog
from aiohttp import hdrs, web

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.error_responses import RETRY_AFTER_S
from tallystick.server.http.middleware import FRONT
from tallystick.services.books.access_recorder import AccessRecorder
from tallystick.services.books.api.shard_routing import admit_page
from tallystick.services.books.queries import as_of
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.store.access_log import AccessAction
from tallystick.services.books.view_models import AsOf
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Day, Zone
from tallystick.services.books.web.login_methods import SignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn
from tallystick.services.books.web.sessions import SESSION, Identity, Sessions, drop_cookie
from tallystick.services.books.web.templating import PageRenderer

P = ParamSpec("P")
T = TypeVar("T")
log = structlog.get_logger("tallystick.books.pages")


@dataclass(frozen=True, slots=True)
class WebDependencies:
    """Dependencies shared by all page handlers in a process."""

    books: Books
    sign_in: SignIn
    sessions: Sessions
    rendering: PageRenderer
    zone: Zone
    now_ms: Callable[[], int]
    recorder: AccessRecorder
    issuers: IssuerSignIn | None = None
    """Identity providers offered in addition to token sign-in."""


SHARED: Final[web.AppKey[WebDependencies]] = web.AppKey("shared_by_pages", WebDependencies)


@dataclass(frozen=True, slots=True)
class PageRequest:
    """A page request from a signed-in user."""

    request: web.Request
    pages: WebDependencies
    identity: Identity
    now_ms: int

    @property
    def viewer(self) -> Viewer:
        return self.identity.viewer

    def field(self, name: str) -> str:
        """Return the query parameter `name` without surrounding whitespace, or "" if it is
        absent.
        """
        return self.request.query.get(name, "").strip()

    @property
    def today(self) -> Day:
        """The current day in the network's time zone."""
        return self.pages.zone.day_of(self.now_ms)

    @property
    def day(self) -> Day:
        """The day given by the `day` parameter, or today. Raises `Refused(BAD_REQUEST)` for an
        invalid or future date.
        """
        text = self.field("day")
        found = self.pages.zone.day_from(text) if text else self.today
        if found is None:
            raise Refused(
                RejectReason.BAD_REQUEST,
                f"{text!r} is not a valid date. Use the format 2026-12-23.",
            )
        if found.from_ms > self.now_ms:
            raise Refused(RejectReason.BAD_REQUEST, f"{text} is in the future.")
        return found

    async def ask_of(
        self,
        day: Day,
        work: Callable[Concatenate[ReadSnapshot, Viewer, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> tuple[AsOf, T]:
        """Run a query function for the signed-in user on the state at the end of a given day, or on
        the latest state for today.

        `work` receives the snapshot and the viewer. Return the latest indexed block and the result.
        """

        def run(look: ReadSnapshot) -> tuple[AsOf, T]:
            then = as_of(for_people(look), day.to_ms)
            return look.as_of, work(then, self.viewer, *args, **kwargs)

        return await self.pages.books.ask(run)

    async def ask(
        self,
        work: Callable[Concatenate[ReadSnapshot, Viewer, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Run a query function for the signed-in user on one database snapshot, and return its
        result.

        `work` receives the snapshot and the viewer.
        """

        def run(look: ReadSnapshot) -> T:
            return work(for_people(look), self.viewer, *args, **kwargs)

        return await self.pages.books.ask(run)

    def page(
        self, template: str, as_of: AsOf | None = None, status: int = 200, **values: object
    ) -> web.Response:
        """Render `template` as the response. Pages for past days do not refresh themselves."""
        day = values.get("day", self.today)
        is_today = isinstance(day, Day) and day.to_ms > self.now_ms
        values |= {"today": self.today.date, "is_today": is_today} | (
            {} if is_today else {"poll": None}
        )
        return self.pages.rendering.page(
            self.request, template, self.now_ms, self.identity, as_of, status, **values
        )


PageHandler: TypeAlias = Callable[[PageRequest], Awaitable[web.StreamResponse]]
Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]


def require_sign_in(handler: PageHandler) -> Handler:
    """Wrap a page handler so that it requires a session, applies rate limits and renders errors as
    pages.
    """

    async def answer(request: web.Request) -> web.StreamResponse:
        pages = request.app[SHARED]
        now_ms = pages.now_ms()
        identity = pages.sessions.of(request, now_ms)
        if identity is None or not pages.sign_in.trusts(identity):
            return _to_sign_in(request, pages, now_ms)
        visit = PageRequest(request, pages, identity, now_ms)
        try:
            if (front := request.app.get(FRONT)) is not None:
                viewer = identity.viewer
                await front.quotas.admit_request(f"page:{viewer.name}", viewer.participant, "page")
            await admit_page(pages.books, request, identity.viewer)
            await _log_view(visit)
            return await handler(visit)
        except Refused as refused:
            return problem(request, refused.reason, refused.detail, identity)
        except ConnectionError:
            raise  # the client has disconnected
        except OperationalError as error:
            log.warning("database unavailable", path=request.path, error=str(error))
            return _failed(request, identity, "unavailable.html", 503)
        except Exception:  # last resort: show an error page and log the cause
            log.exception("page failed", path=request.path)
            return _failed(request, identity, "failed.html", 500)

    return answer


_PERSONAL_SECTIONS: Final = frozenset(
    {"", "accounts", "compliance", "payees", "payments", "pending", "queue", "search", "waiting"}
)
"""The first path segments of the pages that can show personal data. Case pages log themselves."""
_FILES: Final = ("/file", "/receipt", "/proven")


async def _log_view(visit: PageRequest) -> None:
    """Record in the access log that a bank's or supervisor's user requested personal data."""
    request, viewer = visit.request, visit.viewer
    is_staff = viewer.everything or viewer.bank is not None
    if not is_staff or request.path.split("/")[1] not in _PERSONAL_SECTIONS:
        return
    is_get = request.method == hdrs.METH_GET
    action = AccessAction.EXPORT if is_get and request.path.endswith(_FILES) else AccessAction.VIEW
    if is_get or request.path.startswith("/payees"):
        await visit.pages.recorder.try_record(
            viewer, action, request.path, visit.now_ms, request.query_string
        )


def _to_sign_in(request: web.Request, pages: WebDependencies, now_ms: int) -> web.Response:
    """Redirect to the sign-in page, which then returns to this URL. For an htmx request, redirect
    the whole page.
    """
    address = f"/sign-in?{urlencode({'next': request.path_qs})}"
    if "HX-Request" in request.headers:
        return web.Response(status=401, headers={"HX-Redirect": address})
    if SESSION not in request.cookies and request.headers.get("Sec-Fetch-Site") == "cross-site":
        # The user followed a cross-site link, as in an email. Browsers withhold the session cookie
        # until one of our own pages navigates.
        return pages.rendering.page(request, "arriving.html", now_ms, address=request.path_qs)
    response = web.Response(status=303, headers={hdrs.LOCATION: address})
    if SESSION in request.cookies:
        drop_cookie(response, SESSION)
    return response


_STATUS: Final = {
    RejectReason.NOT_FOUND: 404,
    RejectReason.FOREIGN_ACCOUNT: 403,
    RejectReason.FORBIDDEN: 403,
    RejectReason.NOT_READY: 503,
    RejectReason.QUOTA_SPENT: 429,
    RejectReason.WRONG_SHARD: 421,
}


def problem(
    request: web.Request, reason: RejectReason, detail: str, identity: Identity | None
) -> web.Response:
    """Render the error page for a refused request, with the HTTP status that matches `reason`."""
    pages = request.app[SHARED]
    status = _STATUS.get(reason, 400)
    page = pages.rendering.page(
        request,
        "problem.html",
        pages.now_ms(),
        identity,
        status=status,
        kind=status,
        detail=detail,
        explained=reason is RejectReason.FORBIDDEN and bool(detail),
    )
    if status in (429, 503):
        page.headers[hdrs.RETRY_AFTER] = str(RETRY_AFTER_S)
    return page


def _failed(request: web.Request, identity: Identity, template: str, status: int) -> web.Response:
    pages = request.app[SHARED]
    return pages.rendering.page(request, template, pages.now_ms(), identity, status=status)
