"""Point-in-time queries: a read snapshot (`ReadSnapshot`) that returns the results of an earlier
moment.

    then = as_of(look, day.to_ms)
    near_limits(then, viewer)  # accounts near a limit at the end of that day

Every query reads only up to the snapshot's block. Values that the tables store only in their
current form, such as an account's tier, are reconstructed for that height (`tier_at`).
"""

from dataclasses import replace

from tallystick.services.books.queries.periods import height_at, time_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf


def as_of(look: ReadSnapshot, time_ms: int) -> ReadSnapshot:
    """Return a view of the database as of the last block before a given time.

    If no block is at or after `time_ms`, the given snapshot is returned unchanged.
    """
    if time_ms > look.as_of.time_ms:
        return look
    height = height_at(look, time_ms - 1)
    # The cache is keyed to the latest height, so it is disabled for earlier ones. Before the
    # network started there is only the genesis block, whose timestamp is the start time.
    shown_ms = min(time_of(look, height), time_ms - 1)
    return replace(look, as_of=AsOf(height, shown_ms), memory=None, is_past=True)
