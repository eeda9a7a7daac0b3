"""Ledger positions: a block height and an index within the block.

A position never changes, so it also serves as the cursor for paging and for resuming a stream. The
tables store it as one integer, which sorts in execution order.
"""

import re
from dataclasses import dataclass
from typing import Final, NamedTuple

from tallystick.network.proofs.pending_events import EVENT_NUMBER_MAX
from tallystick.network.wire.errors import bad_request_error

INDEX_BITS: Final = 20
"""Bits reserved for the index. A block has far fewer than 2**20 outcomes."""
HEIGHT_MAX: Final = 2 ** (63 - INDEX_BITS) - 1

INDEX_MAX: Final = 2**INDEX_BITS - 1
"""A position with this index sorts after every outcome in its block."""

_POSITION_PATTERN = re.compile(r"([0-9]{1,13})-([0-9]{1,7})")
_CURSOR_PATTERN = re.compile(r"([0-9-]+)\.([0-9]{1,2})")


@dataclass(frozen=True, slots=True, order=True)
class LedgerPosition:
    """A position in the ledger: a block height and the index of a transaction outcome within that
    block.

    Index -1 sorts before the block's first outcome.
    """

    height: int
    index: int

    @property
    def position(self) -> int:
        """The position as the single integer stored in the tables."""
        return (self.height << INDEX_BITS) + self.index

    def __str__(self) -> str:
        """Format the position as clients see it, such as `48210-17`."""
        return f"{self.height}-{self.index}"


def decode_position(position: int) -> LedgerPosition:
    """Convert an integer position from the tables into a height and an index."""
    return LedgerPosition(position >> INDEX_BITS, position & ((1 << INDEX_BITS) - 1))


def parse_position(text: str) -> LedgerPosition:
    """Parse a position sent by a client. Raises `Refused(BAD_REQUEST)` if it is malformed."""
    match = _POSITION_PATTERN.fullmatch(text)
    height, index = (int(match[1]), int(match[2])) if match else (HEIGHT_MAX + 1, 0)
    if height > HEIGHT_MAX or index >> INDEX_BITS:
        raise bad_request_error(
            "Invalid position. Use a block height and an index, such as 48210-17."
        )
    return LedgerPosition(height, index)


class Cursor(NamedTuple):
    """One of the entries or events at a ledger position, or by default the end of that position.

    An entry's number is twice its leg, plus 1 for the payee.
    """

    place: LedgerPosition
    number: int = EVENT_NUMBER_MAX

    @property
    def is_end_of_position(self) -> bool:
        """Whether the cursor stands for everything at its position."""
        return self.number == EVENT_NUMBER_MAX

    @property
    def last_complete_position(self) -> LedgerPosition:
        """The last position that has nothing after this cursor."""
        return self.place if self.is_end_of_position else decode_position(self.place.position - 1)

    def __str__(self) -> str:
        """Format the cursor as clients see it, such as `48210-17` or `48210-17.3`."""
        return str(self.place) if self.is_end_of_position else f"{self.place}.{self.number}"


def parse_cursor(text: str) -> Cursor:
    """Parse a position with an optional number. Raises `Refused(BAD_REQUEST)` if malformed."""
    match = _CURSOR_PATTERN.fullmatch(text)
    if match is None:
        return Cursor(parse_position(text))
    return Cursor(parse_position(match[1]), int(match[2]))


def first_block_position(height: int) -> int:
    return height << INDEX_BITS


def last_block_position(height: int) -> int:
    """Return the highest possible position in a block."""
    return ((height + 1) << INDEX_BITS) - 1
