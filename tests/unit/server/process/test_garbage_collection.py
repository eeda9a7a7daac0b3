"""A service that restarts within its process frees what its previous run left behind."""

import subprocess
import sys

PROGRAM = """
import weakref
from tallystick.server.process.supervisor import tune_garbage_collector

class History:
    pass

history = History()
history.cycle = history
reference = weakref.ref(history)
tune_garbage_collector()
del history
tune_garbage_collector()
print(reference())
"""


def test_second_start_collects_the_cycles_that_the_first_has_frozen():
    # In this process, it would freeze the objects of other tests.
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True) == "None\n"
