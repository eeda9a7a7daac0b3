"""Cursors that tell apart the entries and events at one ledger position.

`48210-17.3` names number 3 at position `48210-17`. An entry's number is twice its leg, plus 1 for
the payee. A position without a number stands for everything at that position.
"""

from typing import Final, NamedTuple

from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX

INDEX_MAX: Final = 2**63 - 1
"""An index that sorts after every entry of a block."""
_INDEX_SENT_MAX: Final = 2**20 - 1
"""The highest index that the books service accepts."""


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


def parse_cursor(text: str) -> Cursor:
    """Parse a cursor, a position or a height. The last two mean the end of what they name."""
    position, _, number = text.partition(".")
    height, _, index = position.partition("-")
    return Cursor(int(height), int(index or INDEX_MAX), int(number or EVENT_NUMBER_MAX))
