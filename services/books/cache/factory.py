"""Makes the memory of one server of the books from its settings."""

from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.server.http.version import release
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.services.books.cache.encryption import Seal
from tallystick.services.books.cache.local_cache import Memory
from tallystick.services.books.cache.metrics import CacheMeters
from tallystick.services.books.cache.redis_cache import SharedEntries


def open_memory(
    url: str,
    megabytes: int,
    folder: Path,
    secret: bytes,
    genesis: Genesis,
    registry: CollectorRegistry,
) -> Memory | None:
    """Return a server's memory; None if nothing is to be kept. `url`: the Redis behind it, empty for none; `megabytes`: its own;
    `folder`: what the files are relative to; `secret`: see `seal_of`.

    `OperationalError` if the URL, a file or the package is wrong. Redis itself may be down.
    """
    if not url and not megabytes:
        return None
    meters, bytes_max = CacheMeters(registry), megabytes * 1024 * 1024
    if not url:
        return Memory(meters, None, bytes_max)
    shared = SharedEntries(redis_address(url, folder), seal_of(secret, genesis), meters)
    return Memory(meters, shared, bytes_max)


def seal_of(secret: bytes, genesis: Genesis) -> Seal:
    """Return what opens the entries of this network's books. `secret`: the file `tls_key` of books.toml, which servers that share entries share."""
    return Seal(secret, release(), genesis_hash(genesis))
