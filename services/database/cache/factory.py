"""Creates a server's query cache from its configuration."""

from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.network.wire.genesis import Genesis, genesis_hash
from tallystick.server.http.version import installed_version
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.services.database.cache.encryption import CacheCipher
from tallystick.services.database.cache.local_cache import CacheMetrics, QueryCache
from tallystick.services.database.cache.redis_cache import RedisCache


def open_query_cache(
    url: str,
    megabytes: int,
    folder: Path,
    secret: bytes,
    genesis: Genesis,
    registry: CollectorRegistry,
) -> QueryCache | None:
    """Create the query cache, or return None if caching is disabled.

    `url` is the shared Redis (empty for none), and `megabytes` is the in-process size. File names
    in the URL are relative to `folder`. For `secret`, see `create_cache_cipher`. Raises
    `OperationalError` if the URL, a file or the Redis client package is unusable. Redis itself may
    be down.
    """
    if not url and not megabytes:
        return None
    metrics = CacheMetrics(registry)
    bytes_max = megabytes * 1024 * 1024
    if not url:
        return QueryCache(metrics, None, bytes_max)
    shared_cache = RedisCache(
        redis_address(url, folder), create_cache_cipher(secret, genesis), metrics
    )
    return QueryCache(metrics, shared_cache, bytes_max)


def create_cache_cipher(secret: bytes, genesis: Genesis) -> CacheCipher:
    """Return the cipher for this network's Redis cache entries.

    `secret` is the content of the `tls_key` file, which servers that share a cache must also share.
    """
    return CacheCipher(secret, installed_version(), genesis_hash(genesis))
