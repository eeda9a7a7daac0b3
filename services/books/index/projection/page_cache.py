"""Sizes the SQLite writer's page cache for the blocks that it is about to index.

The large cache serves the payments' random indexes. A long run of empty blocks, as in a rebuild or
a catch-up on a quiet network, would fill it with pages that are mostly never read again.
"""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection

from tallystick.services.database.blocks.certified_block import Block

QUIET_CACHE_KB: Final = 4 * 1024
QUIET_BLOCKS_MIN: Final = 32
"""A batch is quiet if it has at least this many more blocks than outcomes."""

_USUAL_SIZE: Final = "usual_cache_size"


def fit_page_cache(connection: Connection, blocks: Sequence[Block]) -> None:
    """Shrink the cache for a quiet batch, and restore it for the next one with mainly payments."""
    if connection.dialect.name != "sqlite":
        return
    surplus_blocks = len(blocks) - sum(len(block.outcomes) for block in blocks)
    is_shrunk = _USUAL_SIZE in connection.info
    if surplus_blocks >= QUIET_BLOCKS_MIN and not is_shrunk:
        connection.info[_USUAL_SIZE] = connection.exec_driver_sql("PRAGMA cache_size").scalar_one()
        connection.exec_driver_sql(f"PRAGMA cache_size=-{QUIET_CACHE_KB}")
    elif surplus_blocks <= 0 and is_shrunk:
        connection.exec_driver_sql(f"PRAGMA cache_size={connection.info.pop(_USUAL_SIZE)}")
