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

from tallystick.common.address import HostPort, is_ip_address
from tallystick.network.wire.errors import bad_field_error

URL_MAX: Final = 1_024
HTTPS_PORT: Final = 443

_HOST = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")

Resolve = Callable[[str, int], Awaitable[Sequence[str]]]
"""Resolves (host, port) to IP addresses."""


@dataclass(frozen=True, slots=True)
class Target:
    host: str
    port: int


def validate_webhook_url(url: str, allowlist: Sequence[str]) -> Target:
    """Validate a webhook URL against the allowlist and return its host and port.

    Each item of `allowlist` is `HOST` or `HOST:PORT`. Raises `Refused(BAD_FIELD)` if the URL is
    invalid or not allowed.
    """
    try:
        parts = urlsplit(url)
        host = (parts.hostname or "").rstrip(".")
        port = parts.port or HTTPS_PORT
    except ValueError:
        raise bad_field_error("the webhook URL is not a valid URL") from None
    if parts.scheme != "https" or parts.username or parts.password or parts.fragment:
        raise bad_field_error(
            "the webhook URL must start with https:// and must not contain credentials or a "
            "fragment"
        )
    if len(url) > URL_MAX or not url.isascii() or not url.isprintable() or " " in url:
        raise bad_field_error(
            f"the webhook URL must be at most {URL_MAX} printable ASCII characters, without spaces"
        )
    if not (_HOST.fullmatch(host) or is_ip_address(host)):
        raise bad_field_error(f"{host!r} is not a valid host name")
    host_port = _format_host_port(host, port)
    allowed_hosts = {entry.strip().lower() for entry in allowlist}
    if host not in allowed_hosts and host_port not in allowed_hosts:
        raise bad_field_error(
            f"webhooks to {host_port} are not allowed; ask the operator to add it to "
            "`webhooks` in bank.toml, or without that file in books.toml"
        )
    return Target(host, port)


async def resolve_allowed_addresses(
    target: Target, allowlist: Sequence[str], resolve: Resolve
) -> Sequence[str]:
    """Resolve a webhook's host and return the IP addresses to connect to.

    Raises `Refused` if any of them is a non-public address that is not itself on the allowlist.
    """
    addresses = (
        [target.host] if is_ip_address(target.host) else await resolve(target.host, target.port)
    )
    for address in addresses:
        ip = ipaddress.ip_address(address)
        ip = getattr(ip, "ipv4_mapped", None) or ip
        if not ip.is_global and _allowed_ips(allowlist).isdisjoint({str(ip), address}):
            raise bad_field_error(
                f"{target.host} resolves to {address}, which is not a public address; to allow "
                "it, also add that IP address to `webhooks`"
            )
    return addresses


async def resolve_with_system_dns(host: str, port: int) -> Sequence[str]:
    """Resolve a host with the system resolver. Raises `OSError` on failure."""
    loop = asyncio.get_running_loop()
    address_infos = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(info[4][0]) for info in address_infos))


def _allowed_ips(allowlist: Sequence[str]) -> set[str]:
    """Return the IP addresses on the allowlist, without ports."""
    ips = set()
    for entry in allowlist:
        text = entry.strip()
        host = text if is_ip_address(text) else text.rpartition(":")[0].strip("[]")
        if is_ip_address(host):
            ips.add(str(ipaddress.ip_address(host)))
    return ips


def _format_host_port(host: str, port: int) -> str:
    return str(HostPort(host, port))
