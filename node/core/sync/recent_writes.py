"""Remembers the rows that the latest blocks wrote, so that a validator can co-sign a record at the
height that another validator chose a moment earlier.

Overwritten values are not read back, because that would cost every payment a database read. A
record is therefore unknown at a height if its first remembered write is later. The client then
repeats its read at a newer height.
"""

from collections import deque
from typing import Final, NamedTuple

from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow, decode_row
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ports import Pairs

RECENT_MS: Final = 10_000
"""How long a block's writes are remembered, in block time. It exceeds the SDK's timeouts."""
RECENT_ROWS_MAX: Final = 131_072
"""Maximum remembered rows, about 50 MB. A block counts as one more row."""


class _Block(NamedTuple):
    header: Header
    rows: Pairs


class RecentWrites:
    """The writes of consecutive final blocks, up to the latest one."""

    def __init__(self) -> None:
        self.blocks: deque[_Block] = deque()
        self._row_count = 0

    def add_block(self, header: Header, rows: Pairs) -> None:
        """Remember the writes of a block that has become final, and forget old ones."""
        blocks = self.blocks
        if blocks and blocks[-1].header.height + 1 != header.height:
            blocks.clear()
            self._row_count = 0
        blocks.append(_Block(header, rows))
        self._row_count += 1 + len(rows)
        while len(blocks) > 2 and (
            self._row_count > RECENT_ROWS_MAX
            or blocks[0].header.time_ms < header.time_ms - RECENT_MS
        ):
            self._row_count -= 1 + len(blocks.popleft().rows)


class RecentState:
    """The certified state after a recent block. Use it before the next block becomes final."""

    def __init__(self, ledger: Ledger, writes: RecentWrites | None, height: int) -> None:
        """Raises `Refused(NOT_FOUND)` unless every block after `height` is remembered."""
        self._ledger, self.height = ledger, height
        self._blocks: deque[_Block] = deque()
        self.link: bytes = ledger.link
        if height == ledger.height:
            return
        blocks = self._blocks if writes is None else writes.blocks
        is_current = bool(blocks) and blocks[-1].header.height == ledger.height
        if not (is_current and blocks[0].header.height - 1 <= height < ledger.height):
            raise build_old_height_error(height)
        self._blocks = blocks
        self.link = blocks[height - ledger.height].header.parent_link

    def read_value(self, key: bytes, /) -> bytes | None:
        """Return an account's or another record's value. May raise `Refused(NOT_FOUND)`."""
        if not key.startswith(ACCOUNT_KEY_PREFIX):
            return self._read_row(schema.RECORD + key)
        row = self._read_account_row(key.removeprefix(ACCOUNT_KEY_PREFIX))
        return None if row is None else row.value

    def read_seed(self, account: bytes, /) -> bytes | None:
        """Return an account's seed, or None if it did not exist. May raise `Refused(NOT_FOUND)`."""
        row = self._read_account_row(account)
        return None if row is None else row.seed

    def _read_account_row(self, account: bytes) -> AccountRow | None:
        stored = self._read_row(schema.ACCOUNT + account)
        return None if stored is None else decode_row(stored)

    def _read_row(self, row_key: bytes) -> bytes | None:
        was_written_later = False
        for header, rows in reversed(self._blocks):
            if row_key in rows:
                if header.height <= self.height:
                    return rows[row_key]
                was_written_later = True
        if was_written_later:
            raise build_old_height_error(self.height)
        return self._ledger.rows.get(row_key)


def build_old_height_error(height: int) -> Refused:
    """Return the refusal that makes a client repeat its read at a newer height."""
    return Refused(
        RejectReason.NOT_FOUND,
        f"This validator can no longer sign this read at height {height}. Repeat the read.",
    )
