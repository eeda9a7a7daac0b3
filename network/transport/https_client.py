"""A blocking HTTPS client for commands and scripts that call a server with a known certificate.

Each request uses a new connection. Redirects are not followed and proxy settings are ignored, so a
token is sent only to the given address.
"""

import http.client
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tallystick.common.address import to_local_host
from tallystick.network.transport.tls import NO_CHECK_TIME
from tallystick.network.wire.client_level import LEVEL_HEADERS


class BadHttpResponse(ConnectionError):
    """The server closed the connection early or did not respond with valid HTTP."""


def pinned_tls_context(certificate: Path, *, check_dates: bool = True) -> ssl.SSLContext:
    """Return a TLS 1.3 client context that trusts only `certificate`, under any host name.

    Pass `check_dates=False` to accept an expired certificate, as nodes do among themselves.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not check_dates:
        context.verify_flags |= NO_CHECK_TIME
    context.load_verify_locations(certificate)
    return context


@dataclass(frozen=True, slots=True)
class HttpsClient:
    """A client for one HTTPS server. Network, TLS and protocol failures all raise `OSError`."""

    host: str
    port: int
    context: ssl.SSLContext
    timeout_s: float
    """The timeout for connecting and for each read, not for the whole request."""
    token: str | None = field(default=None, repr=False)
    """The bearer token to send with every request, if any."""

    @contextmanager
    def stream(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        """Send a request and yield the response with its body unread."""
        authorization = {} if self.token is None else {"Authorization": f"Bearer {self.token}"}
        try:
            connection = http.client.HTTPSConnection(
                to_local_host(self.host), self.port, timeout=self.timeout_s, context=self.context
            )
            with closing(connection):
                all_headers = {**LEVEL_HEADERS, **authorization, **(headers or {})}
                connection.request(method, path, body, all_headers)
                yield connection.getresponse()
        except http.client.HTTPException as error:
            raise BadHttpResponse(str(error)) from error

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, bytes]:
        """Send a request and return the response's status and body."""
        with self.stream(method, path, body, headers) as response:
            return response.status, response.read()
