"""A minimal HTTPS client that sends arbitrary requests, valid or not, and returns the raw response.

It needs only an address and a certificate, so the same tests run against an app with fake
dependencies and against a real node.
"""

import json
import socket
import ssl
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from localnet.waiting import TIMEOUT_S

RAW_TIMEOUT_S = 20.0
"""Below a server's idle timeout, so that a test notices a connection that should have closed."""


@dataclass(frozen=True)
class Reply:
    status: int
    headers: Mapping[str, str]
    body: bytes
    cookies: tuple[str, ...] = ()
    """All Set-Cookie headers. `headers` has only the last one."""

    @property
    def document(self) -> Any:
        return json.loads(self.body)

    @property
    def code(self) -> str | None:
        """The error code of a problem response, or None for any other response."""
        if self.headers.get("content-type", "").startswith("application/problem+json"):
            return str(self.document["code"])
        return None


class RawHttpsClient:
    """An HTTPS client for one node."""

    def __init__(
        self, host: str, port: int, certificate_pem: str, timeout_s: float = TIMEOUT_S
    ) -> None:
        self.host = host
        self.port = port
        self.timeout_s = timeout_s
        self._certificate_pem = certificate_pem

    def create_ssl_context(self, client: tuple[Path, Path] | None = None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(cadata=self._certificate_pem)
        if client is not None:
            context.load_cert_chain(*client)
        return context

    def call(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        token: str | None = None,
        headers: Mapping[str, str] | None = None,
        client: tuple[Path, Path] | None = None,
    ) -> Reply:
        request_headers = dict(headers or {})
        if token is not None:
            request_headers["Authorization"] = f"Bearer {token}"
        with self._borrow_connection(client) as connection:
            connection.request(method, path, body=body, headers=request_headers)
            response = connection.getresponse()
            response_headers = {name.lower(): value for name, value in response.getheaders()}
            cookies = tuple(response.headers.get_all("Set-Cookie") or ())
            reply = Reply(response.status, response_headers, response.read(), cookies)
            if body and reply.status >= 400:  # the server may not have read the request
                connection.close()
            return reply

    @contextmanager
    def _borrow_connection(self, client: tuple[Path, Path] | None) -> Iterator[HTTPSConnection]:
        with closing(self._create_connection(client)) as connection:
            yield connection

    def _create_connection(self, client: tuple[Path, Path] | None) -> HTTPSConnection:
        context = self.create_ssl_context(client)
        return HTTPSConnection(self.host, self.port, timeout=self.timeout_s, context=context)

    def submit(self, token: str | None, *transactions: bytes, wait: str = "received") -> Reply:
        document = {"transactions": [raw.hex() for raw in transactions], "wait": wait}
        return self.post(json.dumps(document).encode(), token)

    def post(self, body: bytes, token: str | None, kind: str = "application/json") -> Reply:
        return self.call("POST", "/v1/transactions", body, token, {"Content-Type": kind})

    def connect(self) -> ssl.SSLSocket:
        """Open a raw TLS connection for sending non-HTTP data."""
        tcp_socket = socket.create_connection((self.host, self.port), timeout=RAW_TIMEOUT_S)
        return self.create_ssl_context().wrap_socket(tcp_socket)


class KeepAliveClient(RawHttpsClient):
    """Reuses its connections, because a TLS handshake costs more than most requests. The server
    must keep idle connections open. Threads may share the client.
    """

    def __init__(self, host: str, port: int, certificate_pem: str) -> None:
        super().__init__(host, port, certificate_pem)
        self._idle: dict[tuple[Path, Path] | None, list[HTTPSConnection]] = defaultdict(list)

    @contextmanager
    def _borrow_connection(self, client: tuple[Path, Path] | None) -> Iterator[HTTPSConnection]:
        try:
            connection = self._idle[client].pop()
        except IndexError:
            connection = self._create_connection(client)
        with ExitStack() as on_error:
            on_error.callback(connection.close)
            yield connection
            on_error.pop_all()
        self._idle[client].append(connection)

    def close(self) -> None:
        for connections in self._idle.values():
            for connection in connections:
                connection.close()
