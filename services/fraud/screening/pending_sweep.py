"""Visits the pending payments that may need an action, one page at a time.

An account can have 100,000 holds, so no round checks the hits and signatures of all of them.
"""

from dataclasses import dataclass
from typing import Final

from tallystick.services.fraud.screening.loaded_lists import LoadedLists

PAGE_SIZE: Final = 500
RESCREENED_BATCHES_PER_SWEEP: Final = 10
"""Starting a sweep scans every pending payment, so a long rescreening does that less often."""


@dataclass(slots=True)
class PendingSweep:
    """One pass over the pending payments that had a hit or lacked names when it began."""

    lists: LoadedLists | None
    screened_position: int
    """With `lists`, how far the payments had been screened then."""
    remaining: list[bytes]
    unchecked_pages: int = 0
    """The visited pages on which a payment may still have to be paused or ended."""
    has_backlog: bool = False
    """Whether a page needed more actions than one batch has."""

    def take_page(self) -> set[bytes]:
        """Remove the next page before it is handled, so that its failure delays no other page."""
        page = set(self.remaining[:PAGE_SIZE])
        del self.remaining[:PAGE_SIZE]
        self.unchecked_pages += 1
        return page
