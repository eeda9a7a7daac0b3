"""Point-in-time queries: a read snapshot (`ReadSnapshot`) that returns the results of an earlier
moment.

    then = as_of(look, day.to_ms)
    find_accounts_near_limit(then, viewer)  # accounts near a limit at the end of that day

Every query reads only up to the snapshot's block. Values that the tables store only in their
current form, such as an account's tier, are reconstructed for that height (`tier_expression`).
"""

from dataclasses import replace

from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import AsOf
from tallystick.services.books.queries.periods import find_height_at, get_block_time_ms


def snapshot_as_of(snapshot: ReadSnapshot, time_ms: int) -> ReadSnapshot:
    """Return a view of the database as of the last block before a given time.

    If no block is at or after `time_ms`, the given snapshot is returned unchanged.
    """
    if time_ms > snapshot.as_of.time_ms:
        return snapshot
    height = find_height_at(snapshot, time_ms - 1)
    # The cache is keyed to the latest height, so it is disabled for earlier ones. Before the
    # network started there is only the genesis block, whose timestamp is the start time.
    as_of_ms = min(get_block_time_ms(snapshot, height), time_ms - 1)
    return replace(snapshot, as_of=AsOf(height, as_of_ms), cache=None, is_past=True)
