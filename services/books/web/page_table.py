"""Declares a web page on its handler, with its paths and what the access log records of it.

Each module of pages has one `PageTable`, and `app.pages` lists the tables. A session that expires
during a POST leads to a GET of the same path after sign-in, so a form's path also needs a GET page.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from aiohttp import hdrs

from tallystick.server.http.route import Endpoint, Handler
from tallystick.services.books.api.shard_routing import ShardScope
from tallystick.services.books.web.request_context import PageHandler, require_sign_in
from tallystick.services.database.store.access_log import AccessAction

H = TypeVar("H", bound=Handler)
_ALL_METHODS: Final = (hdrs.METH_GET, hdrs.METH_HEAD, hdrs.METH_POST)


@dataclass(frozen=True, slots=True)
class Page(Endpoint):
    """A page or form of the web interface."""

    is_public: bool = False
    signs: bool = False
    """Whether the page exists only on a server that can submit transactions."""


class PageTable:
    """The pages of one module. `defaults` apply to each page that does not override them."""

    def __init__(self, **defaults: Any) -> None:
        self._defaults = defaults
        self._pages: list[Page] = []

    def __iter__(self) -> Iterator[Page]:
        return iter(self._pages)

    def add(self, *endpoints: str, **options: Any) -> Callable[[PageHandler], PageHandler]:
        """Return a decorator that serves its handler to signed-in users.

        Args:
            endpoints: Each is a method and a path, such as `GET /payments`.
            options: The keyword arguments of `_build_page`.
        """

        def declare(handler: PageHandler) -> PageHandler:
            for endpoint in endpoints:
                self._pages.append(_build_page(endpoint, handler, **self._defaults | options))
            return handler

        return declare

    def add_public(self, endpoint: str) -> Callable[[H], H]:
        """Return a decorator that serves its handler without a session."""
        method, path = endpoint.split()

        def declare(handler: H) -> H:
            self._pages.append(Page(method, path, handler, is_public=True))
            return handler

        return declare


def _build_page(
    endpoint: str,
    handler: PageHandler,
    *,
    log: AccessAction | None = AccessAction.VIEW,
    logs_all_methods: bool = False,
    signs: bool = False,
    shard: ShardScope = ShardScope.BANK,
) -> Page:
    """Create a page that requires a session.

    Args:
        log: What the access log records for a GET request. Use None only if the page shows no
            personal data, or if its handler writes the entry.
        logs_all_methods: Whether other requests are recorded too, because they return personal
            data.
        signs: See `Page.signs`.
        shard: Which data the page depends on.
    """
    method, path = endpoint.split()
    methods = _ALL_METHODS if logs_all_methods else (hdrs.METH_GET,)
    logged_methods = {} if log is None else dict.fromkeys(methods, log)
    return Page(method, path, require_sign_in(handler, shard, logged_methods), signs=signs)
