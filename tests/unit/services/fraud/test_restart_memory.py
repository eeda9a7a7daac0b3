"""A fraud service that restarts within its process frees what its previous run left behind."""

import subprocess
import sys

PROGRAM = """
import asyncio, weakref
from tallystick.services.fraud import service

class History:
    pass

references = []

async def resume(*_):
    history = History()
    history.cycle = history
    references.append(weakref.ref(history))
    service.tune_garbage_collector()
    if len(references) == 1:
        raise service.RecordedScoresLost
    await asyncio.Future()

async def main():
    task = asyncio.create_task(service.serve_fraud(None, None, None, None))
    while len(references) < 2:
        await asyncio.sleep(0)
    print(references[0]())

service._resume_service = resume
asyncio.run(main())
"""


def test_second_start_collects_the_cycles_that_the_first_has_frozen():
    # In this process, it would freeze the objects of other tests.
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).endswith("\nNone\n")
