"""A member of the bank's staff, signed in to the books service."""

import json
import re
from collections.abc import Mapping
from http import HTTPStatus
from http.client import HTTPResponse
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, HTTPSHandler, ProxyHandler, Request, build_opener

from localnet.errors import ScriptError
from localnet.network import COMMAND_TIMEOUT_S
from localnet.waiting import wait_until
from tallystick.network.transport.https_client import pinned_tls_context

BODY_BYTES_MAX = 1_000_000
"""The rest of a download is read and discarded."""
_CSRF_FIELD = 'name="mark" value="([^"]+)"'


class Browser:
    """Opens pages with a session, and routes with the user's token."""

    def __init__(
        self, url: str, certificate: Path, token: str, body_bytes_max: int = BODY_BYTES_MAX
    ) -> None:
        self._url, self._body_bytes_max = url, body_bytes_max
        https = HTTPSHandler(context=pinned_tls_context(certificate))
        self._opener = build_opener(ProxyHandler({}), https, HTTPCookieProcessor())
        self._opener.addheaders = [("Origin", self._url), ("Authorization", f"Bearer {token}")]
        self._csrf_token = self.find("/sign-in", _CSRF_FIELD)
        self.open("/sign-in", {"token": token, "next": "/rules"})
        self._csrf_token = self.find("/rules", _CSRF_FIELD)

    def open(self, path: str, fields: Mapping[str, object] | None = None) -> tuple[int, bytes]:
        """Return the status and the body of a GET, or with `fields`, of a POST."""
        request = Request(self._url + path)  # noqa: S310  # always HTTPS
        if fields is not None and path.startswith("/v1/"):
            request.data = json.dumps(fields).encode()
            request.add_header("Content-Type", "application/json")
        elif fields is not None:
            request.data = urlencode({"mark": self._csrf_token, **fields}).encode()
        try:
            with self._opener.open(request, timeout=COMMAND_TIMEOUT_S) as response:
                if "/sign-in" in response.url and not path.startswith("/sign-in"):
                    return HTTPStatus.UNAUTHORIZED, b""
                return response.status, _read_body(response, self._body_bytes_max)
        except HTTPError as error:
            return error.code, error.read()

    def find(self, path: str, pattern: str) -> str:
        """Wait until a page matches a pattern, and return the pattern's group."""

        def search() -> re.Match[str] | None:
            status, body = self.open(path)
            if status not in (HTTPStatus.OK, HTTPStatus.SERVICE_UNAVAILABLE):
                raise ScriptError(f"{path} returned HTTP {status}")
            return re.search(pattern, body.decode())

        return wait_until(search, f"{path} does not contain {pattern}", interval_s=2)[1]


def _read_body(response: HTTPResponse, bytes_max: int) -> bytes:
    """Return the start of a body, or the first event of a stream."""
    if response.headers.get_content_type() == "text/event-stream":
        return next((line for line in response if line.startswith(b"data:")), b"")
    body = response.read(bytes_max)
    while response.read(BODY_BYTES_MAX):
        pass
    return body
