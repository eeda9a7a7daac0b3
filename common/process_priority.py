"""Lowers the CPU priority of long jobs for which no payment waits.

A job that takes locks which payments need must keep its priority, or it would hold them for longer.
"""

import os
from typing import Final

BACKGROUND_NICENESS: Final = 10
"""About a tenth of a busy core. Idle priority could starve the job."""


def lower_priority() -> None:
    """Lower the priority of the calling thread, and of the threads and processes that it starts.

    Linux applies it only among the processes of one cgroup, or of one session with autogrouping.
    """
    os.nice(BACKGROUND_NICENESS)
