"""The system clock, in the unit that the ledger uses.

Pure packages must not import this module: they receive the time as an argument. A validator uses
`tallystick.node.runtime.clock` instead.
"""

import time


def unix_ms() -> int:
    """Return the current Unix time in milliseconds."""
    return time.time_ns() // 1_000_000
