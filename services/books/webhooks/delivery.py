"""One attempt to tell one event to one address: whether it arrived, and if not, why.

A redirect is not followed, nothing is taken from the environment, and no more than a little of the answer is read. Not here: when it is tried again (`subscriptions`).
"""

import asyncio
import math
import socket
import ssl
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from tallystick.network.wire.errors import Refused
from tallystick.services.books.webhooks.allowlist import (
    Resolve,
    Target,
    addresses_of,
    resolved,
    target_of,
)
from tallystick.services.books.webhooks.signatures import headers
from tallystick.services.books.webhooks.subscriptions import Webhook

TRUST: ssl.SSLContext | bool = True
"""The system's authorities."""
ATTEMPT_S: Final = 15.0
ANSWER_BYTES_MAX: Final = 16 * 1024
RETRY_AFTER_S_MAX: Final = 86_400
"""Longest pause that a receiver can request, so that a wrong date cannot stop delivery."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """The result of sending one event once."""

    why: str = ""
    """Why the event was not delivered; empty if it was."""
    is_gone: bool = False
    """The receiver answered 410 Gone: it wants no more events."""
    retry_after_s: int = 0
    """The pause that the receiver requested with `Retry-After`."""


def retry_after_s(header: str, now_s: float) -> int:
    """Parse `Retry-After` (RFC 9110, 10.2.3): seconds or a date. Return 0 if it is neither."""
    text = header.strip()
    try:
        if text.isascii() and text.isdecimal():
            seconds = int(text)
        else:
            date = parsedate_to_datetime(text)
            seconds = math.ceil(date.replace(tzinfo=date.tzinfo or UTC).timestamp() - now_s)
    except (ValueError, OverflowError):
        return 0
    return max(0, min(seconds, RETRY_AFTER_S_MAX))


class _Judged(AbstractResolver):
    """Gives the one host that was judged its addresses, and no other any."""

    def __init__(self, allowed: Sequence[str], resolve: Resolve) -> None:
        self._allowed = allowed
        self._resolve = resolve

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        found = await addresses_of(Target(host, port), self._allowed, self._resolve)
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=0,
                flags=socket.AI_NUMERICHOST,
            )
            for address in found
        ]

    async def close(self) -> None: ...


class Sending:
    """The connections by which webhooks leave."""

    def __init__(
        self,
        allowed: Sequence[str],
        resolve: Resolve = resolved,
        trust: ssl.SSLContext | None = None,
    ) -> None:
        """`trust`: whose certificates are believed; None: those of `TRUST`."""
        self._allowed = allowed
        connector = aiohttp.TCPConnector(
            resolver=_Judged(allowed, resolve),
            use_dns_cache=False,
            limit_per_host=8,
            ssl=trust or TRUST,
        )
        self._session = aiohttp.ClientSession(
            connector=connector,
            trust_env=False,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=ATTEMPT_S),
        )

    async def attempt(self, webhook: Webhook, event_id: str, body: bytes) -> Attempt:
        """Send the event once. It is delivered if the receiver answers 2xx within `ATTEMPT_S`."""
        try:
            target = target_of(webhook.url, self._allowed)
            if ":" in target.host or target.host.replace(".", "").isdigit():
                await addresses_of(target, self._allowed, resolved)  # a number asks no resolver
            made = headers(event_id, int(time.time()), body, webhook.secrets)
            async with self._session.post(
                webhook.url,
                data=body,
                headers={"Content-Type": "application/json", **made},
                allow_redirects=False,
            ) as response:
                await response.content.read(ANSWER_BYTES_MAX)
                if 200 <= response.status < 300:
                    return Attempt()
                return Attempt(
                    f"it answered {response.status}",
                    response.status == HTTPStatus.GONE,
                    retry_after_s(response.headers.get("Retry-After", ""), time.time()),
                )
        except Refused as refused:
            return Attempt(refused.detail)
        except TimeoutError:
            return Attempt(f"no answer within {ATTEMPT_S:.0f} seconds")
        except (aiohttp.ClientError, OSError) as error:
            return Attempt(f"{type(error).__name__}: {error}")

    async def close(self) -> None:
        await self._session.close()
        await asyncio.sleep(0)
