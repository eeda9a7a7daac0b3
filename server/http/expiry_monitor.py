"""Monitors the expiry of credentials, including client certificates, while a server runs."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from pathlib import Path

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.common.background_tasks import cancel_and_wait, start_background_task
from tallystick.server.http.access_control import load_principals
from tallystick.server.process.credential_expiry import (
    CredentialKind,
    Expiry,
    ExpiryMonitor,
    certificate_expiry,
)


def iter_client_certificate_expiries(principals: Path | None) -> Iterator[Expiry]:
    """Yield the expiry time of each client's certificate. If a client has several, the latest
    counts, because it is the renewal.
    """
    try:
        clients = () if principals is None else load_principals(principals)
    except (OSError, ValueError):
        return  # `server.http.credential_store` reports invalid files
    expiry_by_name: dict[str, int] = {}
    for client in clients:
        name = client.principal.name
        expires_s = certificate_expiry(client.certificate_pem.encode())
        expiry_by_name[name] = max(expires_s, expiry_by_name.get(name, expires_s))
    for name, expires_s in expiry_by_name.items():
        yield Expiry(CredentialKind.CLIENT, name.removeprefix("key:"), expires_s)


def install_expiry_monitor(
    app: web.Application, registry: CollectorRegistry, find_expiries: Callable[[], Iterable[Expiry]]
) -> None:
    """Report when certificates and tokens expire, as a metric and in the log, while the server
    runs.

    `find_expiries` reads the credential files and runs in a thread.
    """
    monitor = ExpiryMonitor(find_expiries)
    registry.register(monitor)

    async def run_expiry_monitor(_: web.Application) -> AsyncIterator[None]:
        task = start_background_task(monitor.watch(), "expiry")
        yield
        await cancel_and_wait(task)

    app.cleanup_ctx.append(run_expiry_monitor)
