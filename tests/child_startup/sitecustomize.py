"""Keeps the Python processes that tests start from lowering their own priority.

The books follower does so to yield to its validator. Beside other tests, it would get a twentieth
of a core, while every write waits for it. `tests/conftest.py` puts this folder on PYTHONPATH.
"""

import os


def keep_priority(_increment: int) -> int:
    return os.getpriority(os.PRIO_PROCESS, 0)


os.nice = keep_priority
