"""Looks up the final outcome of held payments.

The ledger keeps the interim "held" outcome permanently, so that row alone does not show whether the
hold has ended.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import select

from tallystick.network.proofs.receipts import INTERIM
from tallystick.services.books.cursor import last_of, place_at
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Waited


def waited_in(look: Look, rows: Sequence[Any]) -> Mapping[int, Waited]:
    """Return the digest and end position of each held payment in `rows`, keyed by its position."""
    held = [row for row in rows if row.status in INTERIM]
    if not held:
        return {}
    waits, end = look.tables.waits.c, last_of(look.as_of.height)
    found = look.connection.execute(
        select(waits.position, waits.digest, waits.ended).where(
            waits.payer.in_(sorted({row.payer for row in held})),
            waits.position.in_(sorted({row.position for row in held})),
        )
    )
    return {
        row.position: Waited(
            row.digest, None if row.ended is None or row.ended > end else place_at(row.ended)
        )
        for row in found
    }
