"""Writes the access log entries for requests to the API and the web pages."""

import asyncio
import re
from typing import Final

import structlog
from aiohttp import web

from tallystick.common.errors import OperationalError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.http.middleware import get_path_pattern
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.access_log import (
    Access,
    AccessAction,
    append_access_log_entry,
)
from tallystick.services.database.store.fraud_dispositions import viewer_institution
from tallystick.services.database.tables.cases import OPERATOR
from tallystick.services.database.visibility import Viewer, get_user_name
from tallystick.services.personal_data.authors import pseudonymize_subject

REPEAT_MS: Final = 5 * 60_000
"""A user's repeated view or refusal is logged once in this time, because pages poll."""
RECENT_VIEWS_MAX: Final = 10_000
"""Maximum number of remembered views. Forgetting one only causes an additional entry."""
WRITE_TIMEOUT_S: Final = 2.0
"""How long a request that may proceed without its entry waits for the database."""

ACCESS_REFUSALS: Final = (RejectReason.FORBIDDEN, RejectReason.FOREIGN_ACCOUNT)
"""The reasons for which any page or route is logged as refused."""

_log = structlog.get_logger("tallystick.books")


class AccessRecorder:
    """Records what users do, before they receive the response."""

    def __init__(self, books: Books) -> None:
        self._books = books
        self._recent_views: dict[tuple[int, str, int], int] = {}

    async def record(
        self, viewer: Viewer, action: AccessAction, subject: str, now_ms: int, digest: bytes = b""
    ) -> None:
        """Append an entry durably. Raises `OperationalError` if it cannot be stored."""
        author = await asyncio.to_thread(
            pseudonymize_subject, self._books.keys, get_user_name(viewer)
        )
        access = Access(_get_institution(viewer), now_ms, author, action, subject, digest)
        await self._books.database.write_durably(append_access_log_entry, access)

    async def record_view(self, viewer: Viewer, path: str, query: str, now_ms: int) -> None:
        """Record a view unless it repeats a recent one. Raises `OperationalError` on failure.

        The query string distinguishes views but is not stored, because it may contain a name.
        """
        await self._record_unless_recent(viewer, AccessAction.VIEW, path, query, now_ms)

    async def _record_unless_recent(
        self, viewer: Viewer, action: AccessAction, path: str, query: str, now_ms: int
    ) -> None:
        key = _get_institution(viewer), viewer.name, hash((action, path, query))
        if key in self._recent_views and 0 <= now_ms - self._recent_views[key] < REPEAT_MS:
            return
        await self.record(viewer, action, path, now_ms)
        if len(self._recent_views) >= RECENT_VIEWS_MAX:
            self._recent_views.clear()
        self._recent_views[key] = now_ms

    async def record_refusal(
        self, viewer: Viewer, request: web.Request, now_ms: int, action: str = ""
    ) -> None:
        """Record a refused attempt of a bank's or the supervisor's user, as `try_record` does.

        Nothing has checked the path's values, so only ids are kept: an entry cannot be erased.
        """
        if viewer.everything or viewer.bank is not None:
            path = get_path_pattern(request)
            for name, value in request.match_info.items():
                if re.fullmatch(r"[0-9a-f-]+", value):
                    path = path.replace(f"{{{name}}}", value)
            subject = f"{path} {action}".strip()
            await self.try_record(viewer, AccessAction.REFUSED, subject, now_ms)

    async def try_record(
        self, viewer: Viewer, action: AccessAction, subject: str, now_ms: int, query: str = ""
    ) -> None:
        """Record an action, or write a warning to the service's log if that fails.

        Sign-in and the payment pages use this, so that they keep working on a read replica while
        the primary is down.
        """
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                if action in (AccessAction.VIEW, AccessAction.REFUSED):
                    await self._record_unless_recent(viewer, action, subject, query, now_ms)
                else:
                    await self.record(viewer, action, subject, now_ms)
        except (OperationalError, TimeoutError) as error:
            _log.warning(
                "an access log entry could not be stored",
                principal=viewer.name,
                action=action.value,
                subject=subject,
                why=str(error) or "the database did not respond in time",
            )


RECORDER: Final = web.AppKey("access_recorder", AccessRecorder)


def _get_institution(viewer: Viewer) -> int:
    institution = viewer_institution(viewer)
    return OPERATOR if institution is None else institution
