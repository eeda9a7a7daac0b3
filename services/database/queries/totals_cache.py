"""Caches account balances and statement totals.

A result for a completed period is always valid. Other results are valid until the account has a new
entry. The caller must check that the viewer may read the account.
"""

from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

import msgspec

from tallystick.services.database.queries.index_ranges import list_assets_with_entries
from tallystick.services.database.queries.page_cache import has_no_activity_since
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Balance, Totals

S = TypeVar("S")


class CachedSums(msgspec.Struct, Generic[S], array_like=True):
    """A cached set of balances or totals."""

    height: int
    """The latest indexed height at the time the result was cached."""
    account: bytes
    until: int | None
    """The last height included, or None for the latest height."""
    sums: tuple[S, ...]


BALANCES: Final = msgspec.msgpack.Decoder(CachedSums[Balance])
TOTALS: Final = msgspec.msgpack.Decoder(CachedSums[Totals])


def get_or_compute_sums(
    snapshot: ReadSnapshot,
    account: tuple[bytes, int],
    key_parts: Sequence[object],
    until: int,
    decoder: msgspec.msgpack.Decoder[CachedSums[S]],
    compute: Callable[[], tuple[S, ...]],
) -> tuple[S, ...]:
    """Return the result of `compute()`, from the cache if it is still valid.

    `account` is the account's id and internal number, `until` is the last height included, and
    `key_parts` is the rest of the cache key.
    """
    cache = snapshot.cache
    if cache is None:
        return compute()
    account_id, account_number = account
    latest_height = snapshot.as_of.height
    end_height = None if until >= latest_height else until
    # An asset first used after a completed period adds a line of zeros to that period's result.
    asset_count = (
        0 if end_height is None else len(list_assets_with_entries(snapshot, account_number))
    )
    cache_key = msgspec.msgpack.encode(
        (*key_parts, snapshot.tables.generation, account_id, end_height, asset_count)
    )

    def decode_if_valid(data: bytes) -> tuple[S, ...] | None:
        try:
            cached = decoder.decode(data)
        except msgspec.MsgspecError:
            return None
        if cached.height > latest_height:
            return None
        is_complete = end_height is not None or cached.height == latest_height
        if is_complete or has_no_activity_since(snapshot, (account_number,), cached.height):
            return cached.sums
        return None

    sums = cache.lookup(cache_key, decode_if_valid)
    if sums is None:
        sums = compute()
        entry = CachedSums(latest_height, account_id, end_height, sums)
        cache.store(cache_key, msgspec.msgpack.encode(entry))
    return sums
