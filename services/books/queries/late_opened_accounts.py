"""Accounts that were opened after somebody had named them. What such an account did before, which was refused, is its bank's to see from
then on, so what the bank has found earlier may lack it.
"""

from functools import lru_cache
from typing import Any, Final

from sqlalchemy import Select, Table, and_, bindparam, exists, func, literal_column, or_, select

from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.cursor import last_of, place_at
from tallystick.services.books.read_snapshot import Look

BLOCKS_MAX: Final = 100
"""Blocks that are looked through for openings. After more, one counts as found: that costs some answers, not their truth."""


def last_late_opening(look: Look) -> int:
    """Return the newest height at which such an account may have been opened. Each block is looked through once."""
    memory = present(look.memory, "books that keep no answers")
    height, generation = look.as_of.height, look.tables.generation
    seen_generation, seen, late = memory.openings
    if (seen_generation, height - seen > BLOCKS_MAX) != (generation, False):
        late = seen = height
    if height > seen:
        between = {"after": last_of(seen), "to": last_of(height)}
        found = look.connection.execute(_late(look.tables.payments), between).scalar()
        late, seen = late if found is None else place_at(found).height, height
    memory.openings = generation, seen, late
    return late


@lru_cache(maxsize=4)
def _late(payments: Table) -> Select[Any]:
    """Select the newest opening within some blocks of an account that has a refused payment before it."""
    opening, earlier = payments.c, payments.alias("earlier").c
    # Both sides have an index of refused payments, whose condition must be spelled as it is there.
    refused = and_(earlier.reason != literal_column("0"), earlier.position < opening.position)
    named = [
        exists().where(side == opening.payee, refused) for side in (earlier.payer, earlier.payee)
    ]
    return select(func.max(opening.position)).where(
        opening.position > bindparam("after"),
        opening.position <= bindparam("to"),
        opening.kind == NUMBER_OF[OpenAccount],
        or_(*named),
    )
