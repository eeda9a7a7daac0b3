"""A successful response that is written with a cached head, for routes with very high request
rates.

aiohttp builds, checks and serializes the headers of every response, which costs a fifth of a
submission. Here the head is serialized once per second, from the same functions that set every
other response's headers. Any response that needs more than those headers is left to aiohttp.
"""

import time
from email.utils import formatdate
from typing import Final

from aiohttp import HttpVersion11, hdrs, web
from aiohttp.abc import AbstractStreamWriter

from tallystick.common.bounded_cache import BoundedCache
from tallystick.server.http import request_ids
from tallystick.server.http.middleware import add_headers

HEADS_MAX: Final = 16
"""Maximum cached heads. One is in use for each route and content type."""

_heads: Final[BoundedCache[tuple[str, str, int], bytes]] = BoundedCache(limit=HEADS_MAX)
"""Serialized heads without the length and the request id, by path, content type and second."""
_TAIL: Final = f"%b{hdrs.CONTENT_LENGTH}: %d\r\n{request_ids.HEADER}: %b\r\n\r\n%b".encode()


class PlainResponse(web.Response):
    """A 200 response to a POST request, which the client cannot tell from a `web.Response`."""

    def __init__(self, body: bytes, content_type: str) -> None:
        """`content_type` is the whole header value, including any charset."""
        super().__init__(body=body, headers={hdrs.CONTENT_TYPE: content_type})
        self._content = body
        self._prepared: tuple[AbstractStreamWriter, bytes] | None = None
        """The connection's writer and the whole message, unless aiohttp writes this response."""

    @property
    def keep_alive(self) -> bool | None:
        return True if self._prepared else super().keep_alive

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        request_id = request_ids.current_id()
        headers = self.headers
        is_cacheable = request.version == HttpVersion11 and request.keep_alive and len(headers) == 1
        if not is_cacheable or request_id is None:
            return await super().prepare(request)
        key = request.path, headers[hdrs.CONTENT_TYPE], int(time.time())
        head = _heads.get(key) or _heads.put(key, _serialize_head(request, *key[1:]))
        content, writer = self._content, request.writer
        self._prepared = writer, _TAIL % (head, len(content), request_id.encode(), content)
        return writer

    async def write_eof(self, data: bytes = b"") -> None:
        if self._prepared is None:
            await super().write_eof(data)
        else:
            await self._prepared[0].write_eof(self._prepared[1])


def _serialize_head(request: web.BaseRequest, content_type: str, second: int) -> bytes:
    """Serialize the status line and the headers that do not depend on the individual request."""
    date = formatdate(second, usegmt=True)
    sample = web.Response(headers={hdrs.CONTENT_TYPE: content_type, hdrs.DATE: date})
    add_headers(request, sample)
    del sample.headers[request_ids.HEADER]
    lines = ["HTTP/1.1 200 OK", *(f"{name}: {value}" for name, value in sample.headers.items()), ""]
    return "\r\n".join(lines).encode()
