"""An OpenID Connect client for discovery (Discovery 1.0), keys (RFC 7517) and tokens (RFC 6749).

Every request verifies TLS, refuses redirects and times out after `CALL_S`, including DNS
resolution. Nodes, the books service and wallets use this module. Tokens are validated in
`tallystick.server.auth.tokens`.
"""

import asyncio
import errno
import json
import os
import socket
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Final
from urllib.parse import quote_plus, urlencode, urlsplit

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from tallystick.network.wire.errors import OperationalError

ANSWER_BYTES_MAX: Final = 256 * 1024
"""The maximum response size. 64 large RSA keys with certificates need half of it."""
CALL_S: Final = 5.0
"""The timeout for one request, from DNS lookup to the last byte."""
WORDS_MAX: Final = 300
"""The maximum number of characters quoted from an identity provider's error response."""


@dataclass(frozen=True, slots=True)
class ProviderEndpoints:
    """An identity provider's endpoints, from its discovery document. Missing endpoints are
    empty.
    """

    keys: str
    token: str = ""
    sign_in: str = ""
    sign_out: str = ""
    secret_in_form: bool = False
    """Whether the provider accepts the client secret only in the request body, not in a header."""


@dataclass(frozen=True, slots=True)
class TokenResponse:
    """The tokens returned by a successful token request."""

    token: str
    """The access token for nodes and the books service."""
    lasts_s: float
    """The token's lifetime in seconds, or 0 if the provider does not state it."""
    id_token: str = ""
    """The ID token, present only after an interactive sign-in."""


@dataclass(frozen=True, slots=True)
class Client:
    """OAuth client credentials. The `repr` omits the secret.

    A client authenticates with a secret, a certificate (RFC 8705) or both.
    """

    id: str
    secret: str = ""

    def __repr__(self) -> str:
        return f"Client({self.id!r})"


class Issuer:
    """A client for one identity provider. Requests are rare, so each opens a new connection."""

    def __init__(
        self,
        url: str,
        authority: Path | None = None,
        certificate: tuple[Path, Path] | None = None,
    ) -> None:
        """Create a client for the provider whose tokens have `url` as their `iss` claim.

        `authority` is a PEM file of trusted CA certificates, or None for the system's.
        `certificate` is the client certificate and key that tokens are bound to. Raises
        `OperationalError` if `url` is not a valid HTTPS URL.
        """
        self.url = url
        self._authority, self._certificate = authority, certificate
        self.known: ProviderEndpoints | None = None
        """The most recently discovered endpoints, or None before the first discovery."""
        self.clock_ahead_s = 0.0
        """How many seconds the provider's clock was ahead of the local clock at its last
        response.
        """
        _check_address(url, "the issuer")

    async def offer(self) -> ProviderEndpoints:
        """Fetch the provider's discovery document and return its endpoints.

        Like all methods of this class, raises `OperationalError` on failure.
        """
        address = f"{self.url.rstrip('/')}/.well-known/openid-configuration"
        found = _object(await self._call(address), address)
        if found.get("issuer") != self.url:
            raise OperationalError(
                f"{address} reports the issuer {_short(found.get('issuer'))}, but {self.url} "
                "is configured; the two must match exactly"
            )
        aliases = found.get("mtls_endpoint_aliases")
        if self._certificate is not None and isinstance(aliases, dict):
            found |= aliases
        named = {
            name: _address_in(found, field, address)
            for name, field in (
                ("keys", "jwks_uri"),
                ("token", "token_endpoint"),
                ("sign_in", "authorization_endpoint"),
                ("sign_out", "end_session_endpoint"),
            )
        }
        if not named["keys"]:
            raise OperationalError(f"the discovery document at {address} has no jwks_uri")
        self.known = ProviderEndpoints(**named, secret_in_form=_wants_form(found))
        return self.known

    async def keys(self) -> bytes:
        """Fetch the provider's JSON Web Key Set, without validating it."""
        return await self._call((await self.offer()).keys)

    async def grant(self, client: Client, form: Mapping[str, str]) -> TokenResponse:
        """Request tokens from the identity provider's token endpoint.

        `form` holds the request parameters, such as `{"grant_type": "client_credentials"}`.

        The client uses a single authentication method (RFC 6749, 2.3). A secret goes in the header,
        unless the provider accepts it only in the body. Without a secret, the client id goes in the
        body.
        """
        offer = self.known or await self.offer()
        if not offer.token:
            raise OperationalError(
                f"cannot request a token from {self.url}: its discovery document has no "
                "token_endpoint"
            )
        headers, named = {}, {}
        if client.secret and not offer.secret_in_form:
            pair = f"{quote_plus(client.id)}:{quote_plus(client.secret)}".encode()
            headers["Authorization"] = f"Basic {b64encode(pair).decode()}"
        else:
            named = {"client_id": client.id}
            if client.secret:
                named["client_secret"] = client.secret
        body = urlencode({**form, **named}).encode()
        found = _object(await self._call(offer.token, body, headers), offer.token)
        token, lasts_s, id_token = (
            found.get("access_token"),
            found.get("expires_in", 0),
            found.get("id_token", ""),
        )
        if not isinstance(token, str) or not isinstance(id_token, str):
            raise OperationalError(
                f"the response from identity provider {self.url} contains no token"
            )
        return TokenResponse(token, float(lasts_s) if isinstance(lasts_s, int) else 0.0, id_token)

    async def _call(
        self, address: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> bytes:
        """Send a GET, or a form POST if `body` is given, and return the body of a 200 response."""
        sent = {"Accept": "application/json", **(headers or {})}
        if body is not None:
            sent["Content-Type"] = "application/x-www-form-urlencoded"
        try:
            async with (
                asyncio.timeout(CALL_S),
                aiohttp.ClientSession(
                    connector=aiohttp.TCPConnector(
                        ssl=await asyncio.to_thread(self._context),
                        resolver=_ThreadResolver(),
                        force_close=True,
                    ),
                    cookie_jar=aiohttp.DummyCookieJar(),
                    trust_env=False,
                ) as session,
                session.request(
                    "GET" if body is None else "POST",
                    address,
                    data=body,
                    headers=sent,
                    allow_redirects=False,
                ) as answer,
            ):
                found = await _whole(answer.content, address)
        except TimeoutError:
            raise OperationalError(
                f"{address} did not respond within {CALL_S:.0f} seconds"
            ) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise OperationalError(f"{address}: {_why(error)}") from None
        self.clock_ahead_s = _ahead_s(answer.headers.get("Date"))
        if answer.status != 200:
            raise OperationalError(f"{address} returned HTTP {answer.status}{_oauth_error(found)}")
        return found

    def _context(self) -> ssl.SSLContext:
        """Build a new TLS context for each request, so that renewed certificates apply
        immediately.
        """
        try:
            context = ssl.create_default_context(cafile=self._authority)
            if self._certificate is not None:
                context.load_cert_chain(*self._certificate)
        except (OSError, ssl.SSLError) as error:
            files = [self._authority, *(self._certificate or ())]
            named = " or ".join(str(each) for each in files if each is not None)
            raise OperationalError(f"{named}: {_why(error)}") from None
        return context


class _ThreadResolver(AbstractResolver):
    """A DNS resolver that uses a dedicated thread for each lookup.

    An unresponsive DNS server would otherwise block the event loop's small thread pool.
    """

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        loop = asyncio.get_running_loop()
        found: asyncio.Future[list[ResolveResult]] = loop.create_future()

        def tell(result: list[ResolveResult] | OSError) -> None:
            if found.done():
                return
            if isinstance(result, OSError):
                found.set_exception(result)
            else:
                found.set_result(result)

        def look() -> None:
            result: list[ResolveResult] | OSError
            try:
                entries = socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)
                result = [
                    ResolveResult(
                        hostname=host,
                        host=str(address[0]),
                        port=port,
                        family=kind,
                        proto=proto,
                        flags=socket.AI_NUMERICHOST,
                    )
                    for kind, _, proto, _, address in entries
                ]
            except OSError as error:
                result = error
            with suppress(RuntimeError):  # the event loop has been closed
                loop.call_soon_threadsafe(tell, result)

        threading.Thread(target=look, name="issuer's name", daemon=True).start()
        return await found

    async def close(self) -> None: ...


async def _whole(content: aiohttp.StreamReader, address: str) -> bytes:
    found = bytearray()
    async for piece in content.iter_any():
        found += piece
        if len(found) > ANSWER_BYTES_MAX:
            raise OperationalError(f"the response from {address} exceeds {ANSWER_BYTES_MAX} bytes")
    return bytes(found)


def _ahead_s(date: str | None) -> float:
    """Return how many seconds an HTTP `Date` header is ahead of the local clock, or 0 if
    invalid.
    """
    with suppress(TypeError, ValueError):
        return parsedate_to_datetime(str(date)).timestamp() - time.time()
    return 0.0


def _object(data: bytes, address: str) -> dict[str, object]:
    try:
        found = json.loads(data)
    except (ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise OperationalError(f"the response from {address} is not a JSON object")
    return found


def _wants_form(offered: Mapping[str, object]) -> bool:
    """Return whether the provider accepts client secrets only in the request body.

    If it lists no methods, the default is the header (Discovery 1.0, section 3).
    """
    ways = offered.get("token_endpoint_auth_methods_supported")
    return (
        isinstance(ways, list)
        and "client_secret_post" in ways
        and "client_secret_basic" not in ways
    )


def _address_in(document: Mapping[str, object], field: str, source: str) -> str:
    address = document.get(field, "")
    if not isinstance(address, str):
        raise OperationalError(f"{source}: {field} is not a URL")
    if address:
        _check_address(address, f"{source}: {field}")
    return address


def _check_address(address: str, what: str) -> None:
    try:
        parts = urlsplit(address)
        good = parts.scheme == "https" and bool(parts.hostname) and (parts.port or 443) > 0
    except ValueError:
        good = False
    if not good or not address.isprintable() or "@" in address or "#" in address:
        raise OperationalError(f"{what} must be an https:// URL, but is {_short(address)}")


def _oauth_error(data: bytes) -> str:
    """Format the OAuth error in a response (RFC 6749, 5.2) as a message suffix, or return ""."""
    with suppress(ValueError, RecursionError):
        found = json.loads(data)
        if isinstance(found, dict) and "error" in found:
            words = (found["error"], found.get("error_description", ""))
            return ": " + _short(": ".join(str(each) for each in words if each))
    return ""


def _short(value: object) -> str:
    """Sanitize and truncate untrusted text for a single log line."""
    text = "".join(each if each.isprintable() else "?" for each in str(value))
    return text if len(text) <= WORDS_MAX else f"{text[:WORDS_MAX]}…"


def _why(error: BaseException) -> str:
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return f"the server's certificate is not trusted: {error.certificate_error}"
    cause = getattr(error, "os_error", None) or error
    if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError) and cause.errno:
        known = cause.errno in errno.errorcode  # DNS errors use their own error numbers
        return os.strerror(cause.errno).lower() if known else str(cause.strerror).lower()
    return _short(cause) or type(cause).__name__
