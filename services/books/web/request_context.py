"""One request for a page, and the error pages: what somebody sees whose session has ended, or who asks for what is not there.

Decided here: the order of checks for every page (session, then the page), and the page that each fault becomes. Not here: which pages
there are (`routes`).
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
from tallystick.services.books.queries import as_of
from tallystick.services.books.queries.payee_names import for_people
from tallystick.services.books.read_snapshot import Books, Look
from tallystick.services.books.view_models import AsOf
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Day, Zone
from tallystick.services.books.web.login_methods import SignIn
from tallystick.services.books.web.oidc_login import IssuerSignIn
from tallystick.services.books.web.sessions import SESSION, Identity, Sessions, drop_cookie
from tallystick.services.books.web.templating import Rendering

P = ParamSpec("P")
T = TypeVar("T")
log = structlog.get_logger("tallystick.books.pages")


@dataclass(frozen=True, slots=True)
class Pages:
    """What the pages of one process share."""

    books: Books
    sign_in: SignIn
    sessions: Sessions
    rendering: Rendering
    zone: Zone
    now_ms: Callable[[], int]
    issuers: IssuerSignIn | None = None
    """With whom people may sign in, beside a token."""


SHARED: Final[web.AppKey[Pages]] = web.AppKey("shared_by_pages", Pages)


@dataclass(frozen=True, slots=True)
class Visit:
    """A request by somebody who is signed in."""

    request: web.Request
    pages: Pages
    identity: Identity
    now_ms: int

    @property
    def viewer(self) -> Viewer:
        return self.identity.viewer

    def field(self, name: str) -> str:
        """What the address says under a name, without blanks at its ends; empty if nothing."""
        return self.request.query.get(name, "").strip()

    @property
    def today(self) -> Day:
        """The network's own day."""
        return self.pages.zone.day_of(self.now_ms)

    @property
    def day(self) -> Day:
        """The day that the address names, today without one. `Refused(BAD_REQUEST)` for what is none, or has not come."""
        text = self.field("day")
        found = self.pages.zone.day_from(text) if text else self.today
        if found is None:
            raise Refused(RejectReason.BAD_REQUEST, f"{text!r} is not a date such as 2026-12-23.")
        if found.from_ms > self.now_ms:
            raise Refused(RejectReason.BAD_REQUEST, f"{text} has not come yet.")
        return found

    async def ask_of(
        self,
        day: Day,
        work: Callable[Concatenate[Look, Viewer, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> tuple[AsOf, T]:
        """`work(look, viewer, …)` on the state at the end of a day, today on the newest one; and how far the books have come."""

        def run(look: Look) -> tuple[AsOf, T]:
            then = as_of(for_people(look), day.to_ms)
            return look.as_of, work(then, self.viewer, *args, **kwargs)

        return await self.pages.books.ask(run)

    async def ask(
        self, work: Callable[Concatenate[Look, Viewer, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """`work(look, viewer, …)` on one state of the books."""

        def run(look: Look) -> T:
            return work(for_people(look), self.viewer, *args, **kwargs)

        return await self.pages.books.ask(run)

    def page(
        self, template: str, as_of: AsOf | None = None, status: int = 200, **values: object
    ) -> web.Response:
        """The answer that a template gives. A page of a day that is over does not renew itself."""
        day = values.get("day", self.today)
        is_today = isinstance(day, Day) and day.to_ms > self.now_ms
        values |= {"today": self.today.date, "is_today": is_today} | (
            {} if is_today else {"poll": None}
        )
        return self.pages.rendering.page(
            self.request, template, self.now_ms, self.identity, as_of, status, **values
        )


PageHandler: TypeAlias = Callable[[Visit], Awaitable[web.StreamResponse]]
Handler: TypeAlias = Callable[[web.Request], Awaitable[web.StreamResponse]]


def for_members(handler: PageHandler) -> Handler:
    """The handler of a page that one must be signed in for."""

    async def answer(request: web.Request) -> web.StreamResponse:
        pages = request.app[SHARED]
        now_ms = pages.now_ms()
        identity = pages.sessions.of(request, now_ms)
        if identity is None or not pages.sign_in.trusts(identity):
            return _to_sign_in(request, pages, now_ms)
        visit = Visit(request, pages, identity, now_ms)
        try:
            if (front := request.app.get(FRONT)) is not None:
                viewer = identity.viewer
                await front.quotas.admit_request(f"page:{viewer.name}", viewer.participant, "page")
            return await handler(visit)
        except Refused as refused:
            return problem(request, refused.reason, refused.detail, identity)
        except ConnectionError:
            raise  # nobody is there to read a page
        except OperationalError as error:
            log.warning("database away", path=request.path, error=str(error))
            return _failed(request, identity, "unavailable.html", 503)
        except Exception:  # the last line of defence: the reader gets a page, the log the cause
            log.exception("page failed", path=request.path)
            return _failed(request, identity, "failed.html", 500)

    return answer


def _to_sign_in(request: web.Request, pages: Pages, now_ms: int) -> web.Response:
    """The way to the sign-in page and back. A part that renews itself moves the whole page there, not into itself."""
    address = f"/sign-in?{urlencode({'next': request.path_qs})}"
    if "HX-Request" in request.headers:
        return web.Response(status=401, headers={"HX-Redirect": address})
    if SESSION not in request.cookies and request.headers.get("Sec-Fetch-Site") == "cross-site":
        # A link in a mail: browsers keep our cookie back until one of our own pages leads on.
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
}


def problem(
    request: web.Request, reason: RejectReason, detail: str, identity: Identity | None
) -> web.Response:
    """The page for what is not there, not yours, not readable or not ready."""
    pages = request.app[SHARED]
    status = _STATUS.get(reason, 400)
    page = pages.rendering.page(
        request, "problem.html", pages.now_ms(), identity, status=status, kind=status, detail=detail
    )
    if status in (429, 503):
        page.headers[hdrs.RETRY_AFTER] = str(RETRY_AFTER_S)
    return page


def _failed(request: web.Request, identity: Identity, template: str, status: int) -> web.Response:
    pages = request.app[SHARED]
    return pages.rendering.page(request, template, pages.now_ms(), identity, status=status)
