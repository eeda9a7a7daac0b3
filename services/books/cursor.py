"""Where something stands on the ledger: a height and an index. A place is a cursor of a page and the position in a stream, for ever.

In the tables it is one number, so that places are compared in the order in which money moved.
"""

import re
from dataclasses import dataclass
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

INDEX_BITS: Final = 20
"""A block has far fewer than 2**20 outcomes."""
HEIGHT_MAX: Final = 2 ** (63 - INDEX_BITS) - 1

INDEX_MAX: Final = 2**INDEX_BITS - 1
"""The place with this index stands behind everything that its block did."""

_TEXT = re.compile(r"([0-9]{1,13})-([0-9]{1,7})")


@dataclass(frozen=True, slots=True, order=True)
class Place:
    """One outcome's place; index -1 is the place before the first one of its block."""

    height: int
    index: int

    @property
    def position(self) -> int:
        """The one number that stands in the tables."""
        return (self.height << INDEX_BITS) + self.index

    def __str__(self) -> str:
        """What clients see and send back: `48210-17`."""
        return f"{self.height}-{self.index}"


def place_at(position: int) -> Place:
    """The place of a number in the tables."""
    return Place(position >> INDEX_BITS, position & ((1 << INDEX_BITS) - 1))


def place_from(text: str) -> Place:
    """The place that a client sent, or `Refused(BAD_REQUEST)`."""
    found = _TEXT.fullmatch(text)
    height, index = (int(found[1]), int(found[2])) if found else (HEIGHT_MAX + 1, 0)
    if height > HEIGHT_MAX or index >> INDEX_BITS:
        raise Refused(
            RejectReason.BAD_REQUEST, "A place is a height and an index, such as 48210-17."
        )
    return Place(height, index)


def first_of(height: int) -> int:
    """The lowest position of a block."""
    return height << INDEX_BITS


def last_of(height: int) -> int:
    """The highest position of a block: everything that it changed stands at or below it."""
    return ((height + 1) << INDEX_BITS) - 1
