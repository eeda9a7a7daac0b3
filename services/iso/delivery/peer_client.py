"""HTTPS client for other banks' gateways, using TLS 1.3 pinned to the key in the descriptor.

It connects only to the descriptor's address, follows no redirects, ignores proxy settings in the
environment and limits the size of responses.
"""

import asyncio
import ssl
from typing import Final

import aiohttp

from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.gateway_descriptor import GatewayDescriptor
from tallystick.wallet.transport.http import describe_connection_error, read_limited_body
from tallystick.wallet.transport.tls import Credentials, create_pinned_tls_context

PATH: Final = "/v1/iso20022/passed"
"""The URL path at which a gateway receives envelopes."""
CONTENT_TYPE: Final = "application/octet-stream"
CONNECT_TIMEOUT_S: Final = 10.0
REQUEST_TIMEOUT_S: Final = 30.0
"""Timeout for a whole request, in which the receiver parses, encrypts and stores 500 messages."""
PROBLEM_LENGTH_MAX: Final = 300


class GatewayUnavailable(Exception):
    """The other gateway gave no valid response, so it is unknown whether it stored the messages."""


class GatewayClient:
    """A pool of connections to other banks' gateways."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None
        self._contexts: dict[bytes, ssl.SSLContext] = {}

    async def post_envelope(self, descriptor: GatewayDescriptor, envelope: bytes) -> bytes:
        """Post an envelope and return the response body, raising `GatewayUnavailable` on any
        failure.
        """
        try:
            async with self._get_session().post(
                descriptor.url + PATH,
                data=envelope,
                headers={"Content-Type": CONTENT_TYPE},
                ssl=self._get_tls_context(descriptor.tls_key_hash),
                allow_redirects=False,
            ) as response:
                body = await read_limited_body(response, bounds.ANSWER_BYTES_MAX)
                status = response.status
        except (aiohttp.ClientError, OSError, TimeoutError, ssl.SSLError) as error:
            raise GatewayUnavailable(
                f"cannot reach {descriptor.url}: {describe_connection_error(error)}"
            ) from None
        if body is None:
            raise GatewayUnavailable(
                f"the response from {descriptor.url} exceeds {bounds.ANSWER_BYTES_MAX} bytes"
            )
        if status != 200:
            raise GatewayUnavailable(
                f"{descriptor.url} returned HTTP {status}{_error_detail(body)}"
            )
        return body

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            await asyncio.sleep(0)

    def _get_session(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit_per_host=4),
                cookie_jar=aiohttp.DummyCookieJar(),
                trust_env=False,
                timeout=aiohttp.ClientTimeout(
                    total=REQUEST_TIMEOUT_S, sock_connect=CONNECT_TIMEOUT_S
                ),
            )
        return self._session

    def _get_tls_context(self, key_hash: bytes) -> ssl.SSLContext:
        """Return the TLS context pinned to a key. Contexts are cached so that connections are
        reused.
        """
        if key_hash not in self._contexts:
            self._contexts[key_hash] = create_pinned_tls_context(key_hash, Credentials())
        return self._contexts[key_hash]


def _error_detail(body: bytes) -> str:
    """Return the `detail` of an error response as a suffix for an error message, or ""."""
    import msgspec

    try:
        problem = msgspec.json.decode(body, type=dict[str, object])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return ""
    detail = problem.get("detail")
    return f": {detail[:PROBLEM_LENGTH_MAX]}" if isinstance(detail, str) else ""
