"""One request to another bank's hub: to the address on its card, with TLS 1.3, to the key on its card, and to nobody else.

A redirect is not followed, nothing is taken from the environment, and no more is read than an answer may have.
"""

import asyncio
import ssl
from typing import Final

import aiohttp

from tallystick.services.iso.interbank import bounds
from tallystick.services.iso.interbank.gateway_descriptor import Card
from tallystick.wallet.transport.http import body_of, silence_of
from tallystick.wallet.transport.tls import Credentials, pinned_context

PATH: Final = "/v1/iso20022/passed"
"""Where a hub takes envelopes."""
CONTENT_TYPE: Final = "application/octet-stream"
CONNECT_S: Final = 10.0
ANSWER_S: Final = 30.0
"""For a whole request: 500 messages are read, sealed and written to the disk in it."""
PROBLEM_LENGTH_MAX: Final = 300


class Silent(Exception):
    """The hub gave no answer that counts. `str` says why, in a few words. Nothing is known to be kept there."""


class Calls:
    """The connections to other banks' hubs."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None
        self._contexts: dict[bytes, ssl.SSLContext] = {}

    async def hand(self, card: Card, envelope: bytes) -> bytes:
        """The answer to an envelope, or `Silent`."""
        try:
            async with self._opened().post(
                card.url + PATH,
                data=envelope,
                headers={"Content-Type": CONTENT_TYPE},
                ssl=self._context(card.tls_key_hash),
                allow_redirects=False,
            ) as response:
                body = await body_of(response, bounds.ANSWER_BYTES_MAX)
                status = response.status
        except (aiohttp.ClientError, OSError, TimeoutError, ssl.SSLError) as error:
            raise Silent(f"{card.url} cannot be reached: {silence_of(error)}") from None
        if body is None:
            raise Silent(f"{card.url} answered with more than {bounds.ANSWER_BYTES_MAX} bytes")
        if status != 200:
            raise Silent(f"{card.url} answered {status}{_told(body)}")
        return body

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            await asyncio.sleep(0)

    def _opened(self) -> aiohttp.ClientSession:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit_per_host=4),
                cookie_jar=aiohttp.DummyCookieJar(),
                trust_env=False,
                timeout=aiohttp.ClientTimeout(total=ANSWER_S, sock_connect=CONNECT_S),
            )
        return self._session

    def _context(self, key_hash: bytes) -> ssl.SSLContext:
        """One context for each key, so that connections are used again."""
        if key_hash not in self._contexts:
            self._contexts[key_hash] = pinned_context(key_hash, Credentials())
        return self._contexts[key_hash]


def _told(body: bytes) -> str:
    """What a refusal says, for people."""
    import msgspec

    try:
        problem = msgspec.json.decode(body, type=dict[str, object])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return ""
    detail = problem.get("detail")
    return f": {detail[:PROBLEM_LENGTH_MAX]}" if isinstance(detail, str) else ""
