"""Reads balances directly from Redis, bypassing the books service, and decrypts them with that
service's key.

Example:
    held = balances_in(
        redis_address(config.cache, folder), seal_of(config.tls_key.read_bytes(), genesis)
    )
"""

import msgspec

from tallystick.server.ratelimit.redis_address import RedisAddress
from tallystick.services.books.cache.encryption import PREFIX, CacheCipher
from tallystick.services.books.queries.totals_cache import BALANCES
from tallystick.services.books.view_models import Balance

ANSWER_S = 30.0
"""Redis timeout. It is generous because, unlike the books service, this reader has no fallback."""

CachedBalancesByAccount = dict[bytes, tuple[int, tuple[Balance, ...]]]
"""Maps each account to its latest cached balances, as (height, balances)."""


def balances_in(address: RedisAddress, seal: CacheCipher) -> CachedBalancesByAccount:
    """Return the balances cached in Redis that `seal` can decrypt."""
    found: CachedBalancesByAccount = {}
    with address.client(ANSWER_S, ANSWER_S) as redis:
        for name in redis.scan_iter(match=PREFIX + b"*", count=1_000):
            sealed = redis.get(name)
            opened = seal.opened(name, sealed) if isinstance(sealed, bytes) else None
            try:
                kept = BALANCES.decode(opened or b"")
            except msgspec.MsgspecError:
                continue  # not a balance: a page or the totals of a period
            if kept.until is None and kept.height >= found.get(kept.account, (0, ()))[0]:
                found[kept.account] = kept.height, kept.sums
    return found
