"""Where webhooks may go: hosts that the operator has named in books.toml, and never this machine's own network by accident.

A name is resolved and judged at every attempt, and the connection goes to the very address that was judged, so a name that changes in
between leads nowhere else.
"""

import asyncio
import ipaddress
import re
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

URL_MAX: Final = 1_024
HTTPS_PORT: Final = 443

_HOST = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")

Resolve = Callable[[str, int], Awaitable[Sequence[str]]]
"""(host, port) → its addresses."""


@dataclass(frozen=True, slots=True)
class Target:
    """Where a webhook goes."""

    host: str
    port: int


def target_of(url: str, allowed: Sequence[str]) -> Target:
    """The target of a URL, or `Refused(BAD_FIELD)` with what is wrong with it. `allowed`: `HOST` or `HOST:PORT` each."""
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").rstrip("."), parts.port or HTTPS_PORT
    except ValueError:
        raise _refused("the webhook's address is not a URL") from None
    if parts.scheme != "https" or parts.username or parts.password or parts.fragment:
        raise _refused("a webhook goes to https://HOST/…, without a password in the address")
    if len(url) > URL_MAX or not url.isascii() or not url.isprintable() or " " in url:
        raise _refused(f"a webhook's address has at most {URL_MAX} plain characters")
    if not (_HOST.fullmatch(host) or _literal(host)):
        raise _refused(f"{host!r} is not a host's name")
    if not {host, _joined(host, port)} & {each.strip().lower() for each in allowed}:
        raise _refused(
            f"webhooks may not go to {_joined(host, port)}: the operator names it under `subscriptions` in books.toml"
        )
    return Target(host, port)


async def addresses_of(target: Target, allowed: Sequence[str], resolve: Resolve) -> Sequence[str]:
    """The addresses to connect to, all judged. `Refused` if one is of a private network that nobody has named by its number."""
    found = [target.host] if _literal(target.host) else await resolve(target.host, target.port)
    for address in found:
        number = ipaddress.ip_address(address)
        number = getattr(number, "ipv4_mapped", None) or number
        if not number.is_global and not {str(number), address} & _numbers(allowed):
            raise _refused(
                f"{target.host} is at {address}, which is not a public address: to allow it, name that number under `subscriptions`, too"
            )
    return found


async def resolved(host: str, port: int) -> Sequence[str]:
    """What the system's resolver says; `OSError` if nothing."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(each[4][0]) for each in found))


def _numbers(allowed: Sequence[str]) -> set[str]:
    """The addresses among what is allowed, with or without a port."""
    found = set()
    for each in allowed:
        text = each.strip()
        host = text if _literal(text) else text.rpartition(":")[0].strip("[]")
        if _literal(host):
            found.add(str(ipaddress.ip_address(host)))
    return found


def _literal(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
