"""Adjusts the Python processes that tests start, which have this folder on PYTHONPATH."""

import atexit
import gc
import os
import sys


def keep_priority(_increment: int) -> int:
    """Beside other tests, a backup at its low priority would get a twentieth of a core."""
    return os.getpriority(os.PRIO_PROCESS, 0)


@atexit.register  # before any other function, so that it runs last
def keep_modules_at_exit() -> None:
    """Freeing a command's modules takes longer than most commands. A frozen cycle prevents it."""
    if "tallystick.__main__" in sys.modules:
        names = [name for name in sys.modules if name.split(".")[0] not in sys.stdlib_module_names]
        cycle = [sys.modules.pop(name) for name in names]
        cycle.append(cycle)
        gc.freeze()


os.nice = keep_priority
