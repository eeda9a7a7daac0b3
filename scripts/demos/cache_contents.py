"""Reads balances directly from Redis, bypassing the books service, and decrypts them with that
service's key.

Example:
    held = read_cached_balances(
        redis_address(config.cache, folder), seal_of(config.tls_key.read_bytes(), genesis)
    )
"""

import msgspec

from tallystick.server.ratelimit.redis_address import RedisAddress
from tallystick.services.database.cache.encryption import PREFIX, CacheCipher
from tallystick.services.database.queries.totals_cache import BALANCES
from tallystick.services.database.view_models import Balance

TIMEOUT_S = 30.0
"""Redis timeout. It is generous because, unlike the books service, this reader has no fallback."""

CachedBalancesByAccount = dict[bytes, tuple[int, tuple[Balance, ...]]]
"""Maps each account to its latest cached balances, as (height, balances)."""


def read_cached_balances(address: RedisAddress, cipher: CacheCipher) -> CachedBalancesByAccount:
    """Return the balances cached in Redis that `cipher` can decrypt."""
    balances: CachedBalancesByAccount = {}
    with address.create_client(TIMEOUT_S, TIMEOUT_S) as redis:
        for key in redis.scan_iter(match=PREFIX + b"*", count=1_000):
            ciphertext = redis.get(key)
            plaintext = cipher.decrypt(key, ciphertext) if isinstance(ciphertext, bytes) else None
            try:
                entry = BALANCES.decode(plaintext or b"")
            except msgspec.MsgspecError:
                continue  # not a balance: a page or the totals of a period
            if entry.until is None and entry.height >= balances.get(entry.account, (0, ()))[0]:
                balances[entry.account] = entry.height, entry.sums
    return balances
