"""Checks webhook URLs against the allowlist in books.toml, and blocks unlisted private addresses.

The host name is resolved and checked on every attempt, and the connection goes to the address that
was checked. This prevents DNS rebinding.
"""

import asyncio
import ipaddress
import re
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from tallystick.common.address import HostPort
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

URL_MAX: Final = 1_024
HTTPS_PORT: Final = 443

_HOST = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")

Resolve = Callable[[str, int], Awaitable[Sequence[str]]]
"""Resolves (host, port) to IP addresses."""


@dataclass(frozen=True, slots=True)
class Target:
    """The host and port of a webhook's URL."""

    host: str
    port: int


def target_of(url: str, allowed: Sequence[str]) -> Target:
    """Validate a webhook URL against the allowlist and return its host and port.

    Each item of `allowed` is `HOST` or `HOST:PORT`. Raises `Refused(BAD_FIELD)` if the URL is
    invalid or not allowed.
    """
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").rstrip("."), parts.port or HTTPS_PORT
    except ValueError:
        raise _refused("the webhook URL is not a valid URL") from None
    if parts.scheme != "https" or parts.username or parts.password or parts.fragment:
        raise _refused(
            "the webhook URL must start with https:// and must not contain credentials or a "
            "fragment"
        )
    if len(url) > URL_MAX or not url.isascii() or not url.isprintable() or " " in url:
        raise _refused(
            f"the webhook URL must be at most {URL_MAX} printable ASCII characters, without spaces"
        )
    if not (_HOST.fullmatch(host) or _literal(host)):
        raise _refused(f"{host!r} is not a valid host name")
    if not {host, _joined(host, port)} & {each.strip().lower() for each in allowed}:
        raise _refused(
            f"webhooks to {_joined(host, port)} are not allowed; ask the operator to add it to "
            "`webhooks` in books.toml"
        )
    return Target(host, port)


async def addresses_of(target: Target, allowed: Sequence[str], resolve: Resolve) -> Sequence[str]:
    """Resolve a webhook's host and return the IP addresses to connect to.

    Raises `Refused` if any of them is a non-public address that is not itself on the allowlist.
    """
    found = [target.host] if _literal(target.host) else await resolve(target.host, target.port)
    for address in found:
        number = ipaddress.ip_address(address)
        number = getattr(number, "ipv4_mapped", None) or number
        if not number.is_global and not {str(number), address} & _allowed_ips(allowed):
            raise _refused(
                f"{target.host} resolves to {address}, which is not a public address; to allow "
                "it, also add that IP address to `webhooks`"
            )
    return found


async def system_resolve(host: str, port: int) -> Sequence[str]:
    """Resolve a host with the system resolver. Raises `OSError` on failure."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(each[4][0]) for each in found))


def _allowed_ips(allowed: Sequence[str]) -> set[str]:
    """Return the IP addresses on the allowlist, without ports."""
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
    return str(HostPort(host, port))


def _refused(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_FIELD, sentence)
