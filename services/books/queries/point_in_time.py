"""The books as they stood at a moment of the past: every question that is asked of such a `Look` answers as it would have then.

    then = as_of(look, day.to_ms)
    near_limits(then, viewer)             # who was near a limit when that day ended

Each question reads only up to the block that its look shows. What the tables say of today alone, such as an account's tier, is asked for with
the height (`names.tier_at`).
"""

from dataclasses import replace

from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import AsOf


def as_of(look: Look, time_ms: int) -> Look:
    """Return the look after the last block before a moment; the same look if no newer block is known."""
    if time_ms > look.as_of.time_ms:
        return look
    height = height_at(look, time_ms - 1)
    # What was answered before is kept with the newest height: for an earlier one it is of no use.
    # Before the founding there is the genesis block alone, whose time is that of the founding.
    shown_ms = min(time_of(look, height), time_ms - 1)
    return replace(look, as_of=AsOf(height, shown_ms), memory=None, is_past=True)
