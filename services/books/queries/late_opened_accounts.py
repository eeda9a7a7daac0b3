"""Detects accounts that were opened after an earlier transaction had already mentioned them.

Once such an account is opened, its bank may see those earlier rejected transactions, so the bank's
cached search results may be incomplete.
"""

from functools import lru_cache
from typing import Any, Final

from sqlalchemy import Select, Table, and_, bindparam, exists, func, literal_column, or_, select

from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import NUMBER_OF
from tallystick.services.books.cursor import last_position_in, place_at
from tallystick.services.books.read_snapshot import ReadSnapshot

BLOCKS_MAX: Final = 100
"""Maximum number of blocks scanned for late openings.

Beyond that, a late opening is assumed. This causes cache misses but never wrong results.
"""


def last_late_opening(look: ReadSnapshot) -> int:
    """Return the height of the latest block that may have opened an account which an earlier,
    rejected payment had mentioned. Search results cached before that block may be incomplete.

    Each block is scanned only once.
    """
    memory = present(look.memory, "late openings are tracked only when the query cache is enabled")
    height, generation = look.as_of.height, look.tables.generation
    seen_generation, seen, late = memory.openings
    if (seen_generation, height - seen > BLOCKS_MAX) != (generation, False):
        late = seen = height
    if height > seen:
        between = {"after": last_position_in(seen), "to": last_position_in(height)}
        found = look.connection.execute(_late(look.tables.payments), between).scalar()
        late, seen = late if found is None else place_at(found).height, height
    memory.openings = generation, seen, late
    return late


@lru_cache(maxsize=4)
def _late(payments: Table) -> Select[Any]:
    """Build the query that finds accounts opened after a rejected payment had mentioned them. It
    returns the position of the latest such opening within a range of ledger positions.
    """
    opening, earlier = payments.c, payments.alias("earlier").c
    # Payer and payee each have a partial index of rejected payments. Match its predicate exactly.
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
