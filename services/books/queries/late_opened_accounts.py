"""Detects accounts that were opened after an earlier transaction had already mentioned them.

Once such an account is opened, its bank may see those earlier rejected transactions, so the bank's
cached search results may be incomplete.
"""

from functools import lru_cache
from typing import Any, Final

from sqlalchemy import Select, Table, and_, bindparam, exists, func, literal_column, or_, select

from tallystick.network.wire.errors import require_present
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.books.database.cursor import decode_position, last_block_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot

BLOCKS_MAX: Final = 100
"""Maximum number of blocks scanned for late openings.

Beyond that, a late opening is assumed. This causes cache misses but never wrong results.
"""


def find_last_late_opening(snapshot: ReadSnapshot) -> int:
    """Return the height of the latest block that may have opened an account which an earlier,
    rejected payment had mentioned. Search results cached before that block may be incomplete.

    Each block is scanned only once.
    """
    cache = require_present(
        snapshot.cache, "late openings are tracked only when the query cache is enabled"
    )
    height = snapshot.as_of.height
    generation = snapshot.tables.generation
    cached_generation, scanned_height, late_height = cache.late_opening_scan
    if cached_generation != generation or height - scanned_height > BLOCKS_MAX:
        # Skip the scan, and assume that the latest block has a late opening.
        late_height = scanned_height = height
    if height > scanned_height:
        params = {"after": last_block_position(scanned_height), "to": last_block_position(height)}
        position = snapshot.connection.execute(
            _select_late_opening(snapshot.tables.payments), params
        ).scalar()
        if position is not None:
            late_height = decode_position(position).height
        scanned_height = height
    cache.late_opening_scan = generation, scanned_height, late_height
    return late_height


@lru_cache(maxsize=4)
def _select_late_opening(payments: Table) -> Select[Any]:
    """Build the query that finds accounts opened after a rejected payment had mentioned them. It
    returns the position of the latest such opening within a range of ledger positions.
    """
    opening = payments.c
    earlier_payment = payments.alias("earlier").c
    # Payer and payee each have a partial index of rejected payments. Match its predicate exactly.
    is_earlier_rejection = and_(
        earlier_payment.reason != literal_column("0"), earlier_payment.position < opening.position
    )
    was_mentioned = [
        exists().where(side == opening.payee, is_earlier_rejection)
        for side in (earlier_payment.payer, earlier_payment.payee)
    ]
    return select(func.max(opening.position)).where(
        opening.position > bindparam("after"),
        opening.position <= bindparam("to"),
        opening.kind == NUMBER_BY_KIND[OpenAccount],
        or_(*was_mentioned),
    )
