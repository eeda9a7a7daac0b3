"""Caches account balances and statement totals.

A result for a completed period is always valid. Other results are valid until the account has a new
entry. The caller must check that the viewer may read the account.
"""

from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

import msgspec

from tallystick.services.books.queries.index_ranges import assets_held
from tallystick.services.books.queries.page_cache import has_no_activity_since
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Balance, Totals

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


def cached_sums(
    look: ReadSnapshot,
    account: tuple[bytes, int],
    about: Sequence[object],
    until: int,
    decoder: msgspec.msgpack.Decoder[CachedSums[S]],
    compute: Callable[[], tuple[S, ...]],
) -> tuple[S, ...]:
    """Return the result of `compute()`, from the cache if it is still valid.

    `account` is the account's id and internal number, `until` is the last height included, and
    `about` is the rest of the cache key.
    """
    memory = look.memory
    if memory is None:
        return compute()
    name, number = account
    newest = look.as_of.height
    end = None if until >= newest else until
    # An asset first used after a completed period adds a line of zeros to that period's result.
    lines = 0 if end is None else len(assets_held(look, number))
    question = msgspec.msgpack.encode((*about, look.tables.generation, name, end, lines))

    def fits(answer: bytes) -> tuple[S, ...] | None:
        try:
            kept = decoder.decode(answer)
        except msgspec.MsgspecError:
            return None
        if kept.height > newest:
            return None
        over = end is not None or kept.height == newest
        return kept.sums if over or has_no_activity_since(look, (number,), kept.height) else None

    sums = memory.recall(question, fits)
    if sums is None:
        sums = compute()
        memory.keep(question, msgspec.msgpack.encode(CachedSums(newest, name, end, sums)))
    return sums
