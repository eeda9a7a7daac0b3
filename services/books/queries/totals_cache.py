"""Balances and totals that were answered before, and still hold: those of a period that is over always do, others while nothing happens in
their account. Not here: whether somebody may ask for the account.
"""

from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

import msgspec

from tallystick.services.books.queries.index_ranges import assets_held
from tallystick.services.books.queries.page_cache import is_quiet
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Balance, Totals

S = TypeVar("S")


class Sums(msgspec.Struct, Generic[S], array_like=True):
    """An answer as it is kept."""

    height: int
    """Up to where the books had come."""
    account: bytes
    until: int | None
    """The last height that counts; None: whatever the newest one is."""
    sums: tuple[S, ...]


BALANCES: Final = msgspec.msgpack.Decoder(Sums[Balance])
TOTALS: Final = msgspec.msgpack.Decoder(Sums[Totals])


def sums_of(
    look: Look,
    account: tuple[bytes, int],
    about: Sequence[object],
    until: int,
    decoder: msgspec.msgpack.Decoder[Sums[S]],
    compute: Callable[[], tuple[S, ...]],
) -> tuple[S, ...]:
    """Return what `compute()` does, from memory if it is there. `account`: itself and its number; `until`: the last height that counts; `about`:
    what else the answer depends on."""
    memory = look.memory
    if memory is None:
        return compute()
    name, number = account
    newest = look.as_of.height
    end = None if until >= newest else until
    # Of a period that is over, an asset that the account had later makes one more line, of zeros.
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
        return kept.sums if over or is_quiet(look, (number,), kept.height) else None

    sums = memory.recall(question, fits)
    if sums is None:
        sums = compute()
        memory.keep(question, msgspec.msgpack.encode(Sums(newest, name, end, sums)))
    return sums
