"""Dependencies shared by the API handlers: the database, the clock and the settings."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Concatenate, ParamSpec, TypeVar
from zoneinfo import ZoneInfo

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.middleware import PRINCIPAL
from tallystick.services.books.api import bounds
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.api.query_parameters import min_height
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.queries.name_lookup import UnknownAccount
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.time_zones import UTC
from tallystick.services.books.visibility import Viewer

P = ParamSpec("P")
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BooksDependencies:
    """The dependencies of one API server, stored in the application under `BOOKS`."""

    books: Books
    watch: BlockWatcher
    name: str = "books"
    zone: ZoneInfo = UTC
    """The network's time zone, which determines when each day starts."""
    registry: CollectorRegistry = field(default_factory=CollectorRegistry)
    now_ms: Callable[[], int] = unix_ms
    ready_lag_ms: int = 10_000
    """Maximum age of the latest indexed block at which the service counts as caught up."""
    quiet_s: float = bounds.STREAM_QUIET_S
    """Seconds between heartbeats on an idle stream."""
    version: str = "0"
    webhooks: tuple[str, ...] = ()
    """Allowlist of webhook hosts. If it is empty, webhooks cannot be created."""


BOOKS: web.AppKey[BooksDependencies] = web.AppKey("books", BooksDependencies)


def viewer_in(request: web.Request) -> Viewer:
    """Return the `Viewer` that describes what the request's principal may see."""
    return viewer_of(request[PRINCIPAL])


async def ask(
    request: web.Request,
    work: Callable[Concatenate[ReadSnapshot, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Run a query function on a database snapshot and return its result. If the client requires a
    minimum block height (`min_height`), first wait until that block is indexed.
    """
    parts, least = request.app[BOOKS], min_height(request)
    with unknown_while_behind(parts, least):
        return await parts.watch.ask(least, work, *args, **kwargs)


@contextmanager
def unknown_while_behind(parts: BooksDependencies, least: int) -> Iterator[None]:
    """Report an unknown account as a retryable error (NOT_READY) while indexing lags behind the
    ledger, because a block that is not indexed yet may have opened the account.

    The service lags if it has no block yet, lacks block `least`, or exceeds `ready_lag_ms`.
    """
    try:
        yield
    except UnknownAccount as unknown:
        height, age_ms = unknown.as_of.height, parts.now_ms() - unknown.as_of.time_ms
        if height >= max(1, least) and age_ms <= parts.ready_lag_ms:
            raise
        raise Refused(
            RejectReason.NOT_READY,
            f"The books service is behind (at block {height}) and does not know this account yet."
            " Try again in a moment.",
        ) from None
