"""Monitors the expiry of credentials, including client certificates, while a server runs."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from pathlib import Path

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.common.background_tasks import in_background
from tallystick.server.http.access_control import load_principals
from tallystick.server.process.credential_expiry import (
    CredentialKind,
    Expiry,
    ExpiryMonitor,
    certificate_expiry,
)


def expiring_clients(principals: Path | None) -> Iterator[Expiry]:
    """Yield the expiry time of each client's certificate. If a client has several, the latest
    counts, because it is the renewal.
    """
    try:
        listed = () if principals is None else load_principals(principals)
    except (OSError, ValueError):
        return  # `server.http.credential_store` reports invalid files
    ends: dict[str, int] = {}
    for each in listed:
        name, end_s = each.principal.name, certificate_expiry(each.certificate_pem.encode())
        ends[name] = max(end_s, ends.get(name, end_s))
    for name, end_s in ends.items():
        yield Expiry(CredentialKind.CLIENT, name.removeprefix("key:"), end_s)


def watch_expiring(
    app: web.Application, registry: CollectorRegistry, find: Callable[[], Iterable[Expiry]]
) -> None:
    """Report when certificates and tokens expire, as a metric and in the log, while the server
    runs.

    `find` reads the credential files and runs in a thread.
    """
    expiring = ExpiryMonitor(find)
    registry.register(expiring)

    async def watching(_: web.Application) -> AsyncIterator[None]:
        task = in_background(expiring.watch(), "expiry")
        yield
        task.cancel()
        await asyncio.wait([task])

    app.cleanup_ctx.append(watching)
