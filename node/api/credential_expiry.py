"""Which files of a node expire, and how a server looks after them for as long as it is served."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from prometheus_client import CollectorRegistry

from tallystick.common.background_tasks import in_background
from tallystick.network.transport.tls import spki_hash
from tallystick.node.config import NodeConfig
from tallystick.server.http.access_control import load_principals
from tallystick.server.process.credential_expiry import (
    Expiring,
    Expiry,
    Kind,
    certificate_end,
    expiry_of,
)


def expiring_of_node(config: NodeConfig) -> Iterator[Expiry]:
    """Yield the ends of the node's own certificate, its peers' and its clients'."""
    yield from expiry_of(Kind.CERTIFICATE, config.name, config.tls_certificate)
    for peer in config.peers:
        read = partial(peer_certificate_end, tls_key_hash=peer.tls_key_hash)
        yield from expiry_of(Kind.CERTIFICATE, peer.name, peer.certificate, read)
    yield from expiring_clients(config.principals)


def peer_certificate_end(pem: bytes, tls_key_hash: str) -> int:
    """When a peer's file ends: with the last of the certificates for its key, since a renewed one stands beside the old one and both count."""
    ends = [
        (spki_hash(each.public_bytes(Encoding.DER)).hex(), each.not_valid_after_utc.timestamp())
        for each in x509.load_pem_x509_certificates(pem)
    ]
    fitting = [end_s for key, end_s in ends if key == tls_key_hash.lower()]
    return int(max(fitting, default=ends[0][1]))


def expiring_clients(principals: Path | None) -> Iterator[Expiry]:
    """Yield the ends of the certificates by which clients are known. Of a client that has several, the last one counts: he has renewed it."""
    try:
        listed = () if principals is None else load_principals(principals)
    except (OSError, ValueError):
        return  # `server.http.credential_store` reports a file that cannot be used
    ends: dict[str, int] = {}
    for each in listed:
        name, end_s = each.principal.name, certificate_end(each.certificate_pem.encode())
        ends[name] = max(end_s, ends.get(name, end_s))
    for name, end_s in ends.items():
        yield Expiry(Kind.CLIENT, name.removeprefix("key:"), end_s)


def watch_expiring(
    app: web.Application, registry: CollectorRegistry, find: Callable[[], Iterable[Expiry]]
) -> None:
    """Tell what expires for as long as `app` is served: as a metric and in the log. `find` reads the files, on a thread."""
    expiring = Expiring(find)
    registry.register(expiring)

    async def watching(_: web.Application) -> AsyncIterator[None]:
        task = in_background(expiring.watch(), "expiry")
        yield
        task.cancel()
        await asyncio.wait([task])

    app.cleanup_ctx.append(watching)
