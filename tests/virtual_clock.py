"""A wall clock that a test advances, so that a lifetime can be long and still end at once.

It moves `time.time` and `time.time_ns` in the test's process and in the fork server's processes,
which covers the ledger's time. It does not move `datetime.now`, timeouts or other programs.
`tests/operations/shifted_clock.py` moves a whole process tree, but must start pytest again.
"""

import os
import sys
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.common.clock import unix_ms
from tests.fork_server import CLOCK_FILE, shift_wall_clock

LIFETIME_S = round(TIMEOUT_S)
"""A lifetime that does not end during one step of a test, even on a busy machine."""
WINDOW_S = 5
"""An expiry window that lets one block close all the windows that a test has skipped."""
RETENTION_S = 2 * (LIFETIME_S + WINDOW_S)
"""After this time, a network with that validity and that window can prune a block."""


class VirtualClock:
    """Create it before the network starts. A node follows each step a second later, so wait for the
    step's effect before signing another transaction.
    """

    def __init__(self, file: Path, patch: pytest.MonkeyPatch) -> None:
        self._file, self._offset_ms = file, 0
        file.write_bytes(bytes(8))
        patch.setenv(CLOCK_FILE, str(file))
        shift_wall_clock(file, patch.setattr)

    def advance(self, seconds: float) -> None:
        self._offset_ms += round(seconds * 1_000)
        with self._file.open("r+b") as file:
            os.write(file.fileno(), self._offset_ms.to_bytes(8, sys.byteorder, signed=True))

    def advance_to(self, time_ms: int) -> None:
        """Advance to a Unix time, unless it has passed."""
        self.advance(max(0, time_ms - unix_ms()) / 1_000)
