"""Gives each request an id, which is in the log's lines, in the answer's header and in its problem document.

The client may send one, so that its log and ours can be compared. aiohttp runs each request in a context of its own,
so one request's id never appears in another's lines.
"""

import re
from collections.abc import Mapping
from contextvars import ContextVar
from random import Random
from typing import Final

import structlog

HEADER: Final = "X-Request-Id"
_USABLE: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
"""Ids that are accepted from clients; anything else must not reach the log."""
_RANDOM: Final = Random()
"""Ids need not be secret, but consecutive numbers would tell a client how much others ask."""
_CURRENT: Final[ContextVar[str | None]] = ContextVar("request_id", default=None)


def begin(headers: Mapping[str, str]) -> str:
    """Give the request with these headers an id, and return it. It is used for everything logged and answered in
    this context from now on."""
    request_id = headers.get(HEADER, "")
    if not _USABLE.fullmatch(request_id):
        request_id = f"{_RANDOM.getrandbits(64):016x}"
    _CURRENT.set(request_id)
    structlog.contextvars.bind_contextvars(request_id=request_id)
    return request_id


def current() -> str | None:
    """Return the id of the present request; None outside of one."""
    return _CURRENT.get()
