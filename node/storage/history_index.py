"""The file `history-index`, which saves a starting node from reading every block hash.

The root of group g of the history tree is at offset 32·g, and zeros mean that it is unknown. The
file is a cache: the ledger verifies it at each start and rebuilds it, so any error is only logged.
It is not encrypted, because the same hashes are published as tiles.
"""

import asyncio
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from tallystick.node.core.ledger.history_tree import GROUP_LEAVES, GROUPS_PER_BATCH, HistoryTree

INDEX_FILE: Final = "history-index"
SAVE_INTERVAL_S: Final = 60.0
"""The next start reads the hashes of the blocks since the last save."""

_log = structlog.get_logger("storage")


class HistoryIndexFile:
    """Implements `node.core.ports.HistoryIndex` in a data folder."""

    def __init__(self, folder: Path, *, read_only: bool = False) -> None:
        """Use the folder's index. Only the node writes it, and commands pass `read_only`."""
        self._path = folder / INDEX_FILE
        self._is_read_only = read_only
        self._is_discarded = False

    def read_roots(self, groups: range) -> bytes:
        roots = b""
        if not self._is_discarded:
            with suppress(OSError), self._path.open("rb") as file:
                file.seek(32 * groups.start)
                roots = file.read(32 * len(groups))
        whole_bytes = len(roots) - len(roots) % 32
        return roots[:whole_bytes].ljust(32 * len(groups), b"\0")

    def write_roots(self, first_group: int, roots: bytes) -> None:
        if self._is_read_only:
            return
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            with os.fdopen(fd, "wb") as file:
                file.seek(32 * first_group)
                file.write(roots)
        except OSError as error:
            _log.warning("history index not saved", error=str(error))
        group_count = len(roots) // 32
        if group_count >= GROUPS_PER_BATCH:
            _log.info("indexing history", height=(first_group + group_count) * GROUP_LEAVES)

    def discard(self) -> None:
        self._is_discarded = True
        if not self._is_read_only:
            _log.warning("history index discarded")
            with suppress(OSError):
                self._path.unlink()

    async def save_periodically(self, tree: HistoryTree, first_group: int) -> None:
        """Save the roots of the tree's groups from `first_group` onwards, until cancelled."""
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            first_group = max(first_group, tree.group_roots.begin)
            if count := tree.group_roots.size - first_group:
                roots = tree.group_roots.nodes(0, first_group, count)
                await asyncio.to_thread(self.write_roots, first_group, roots)
                first_group += count
