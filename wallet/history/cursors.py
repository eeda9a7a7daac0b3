"""Cursors that tell apart the entries and events at one ledger position.

`48210-17.3` names number 3 at position `48210-17`. An entry's number is twice its leg, plus 1 for
the payee. A position without a number stands for everything at that position.
"""

import re
from typing import Final, NamedTuple

from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX

INDEX_MAX: Final = 2**63 - 1
"""An index that sorts after every entry of a block."""
_INDEX_SENT_MAX: Final = 2**20 - 1
"""The highest index that the books service accepts."""
_NUMBERED: Final = re.compile(r"[0-9]{1,13}-[0-9]{1,7}\.[0-9]{1,2}")


class Cursor(NamedTuple):
    """A parsed cursor. Cursors sort in ledger order."""

    height: int
    block_index: int
    number: int

    @property
    def previous_position(self) -> str:
        """The ledger position that precedes this cursor's."""
        if self.block_index:
            return f"{self.height}-{self.block_index - 1}"
        return f"{max(0, self.height - 1)}-{_INDEX_SENT_MAX}"

    @property
    def next_position(self) -> str:
        """The ledger position that follows this cursor's."""
        return f"{self.height}-{self.block_index + 1}"


def parse_cursor(text: str) -> Cursor:
    """Parse a cursor, a position or a height. The last two mean the end of what they name."""
    position, _, number = text.partition(".")
    height, _, index = position.partition("-")
    return Cursor(int(height), int(index or INDEX_MAX), int(number or EVENT_NUMBER_MAX))


def parse_numbered_cursor(text: object) -> Cursor | None:
    """Parse a cursor that has a number. Return None for any other value."""
    is_numbered = isinstance(text, str) and _NUMBERED.fullmatch(text.strip())
    return parse_cursor(str(text).strip()) if is_numbered else None


def stream_start_position(after: str | None) -> str | None:
    """Return the position to request for the entries after a cursor.

    An earlier books service accepts only whole positions, so the caller skips what it has handled.
    """
    cursor = parse_numbered_cursor(after)
    return after if cursor is None else cursor.previous_position
