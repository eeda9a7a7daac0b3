"""Tests that verifier processes speed up large jobs but are never needed for a node to work."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Sequence

import pytest

from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import BadBody, BodyVerdict
from tallystick.node.runtime.signature_workers import (
    HANDOFF_MIN,
    OffloadingVerifiers,
    process_verifiers,
)


class ProcessId:
    """A fake checker that reports the process in which it runs."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        return [BadBody(each, RejectReason.MALFORMED, str(os.getpid())) for each in ids]


async def checked_in(verifiers: OffloadingVerifiers, count: int) -> int:
    verdicts = await verifiers.check([b"x"] * count, [BodyId(b"x")] * count)
    assert len(verdicts) == count
    (pid,) = {each.detail for each in verdicts if isinstance(each, BadBody)}
    return int(pid)


async def test_large_jobs_go_to_workers_while_they_run_and_are_checked_inline_otherwise() -> None:
    verifiers = OffloadingVerifiers(ProcessId(), process_verifiers(ProcessId, 1))
    try:
        assert await checked_in(verifiers, HANDOFF_MIN) == os.getpid()  # the worker is starting
        async with asyncio.timeout(60):
            while not verifiers.has_workers:
                await asyncio.sleep(0.02)
        worker = await checked_in(verifiers, HANDOFF_MIN)
        assert worker != os.getpid()
        assert await checked_in(verifiers, HANDOFF_MIN - 1) == os.getpid()
        os.kill(worker, signal.SIGINT)  # Ctrl-C reaches the whole process group
        assert await checked_in(verifiers, HANDOFF_MIN) == worker
        os.kill(worker, signal.SIGKILL)
        assert await checked_in(verifiers, HANDOFF_MIN) == os.getpid()
        assert not verifiers.has_workers
        assert verifiers.counters.checked_total == 5 * HANDOFF_MIN - 1
    finally:
        await verifiers.close()


@pytest.mark.slow
def test_workers_exit_when_the_node_is_killed() -> None:
    program = (
        "import asyncio, os\n"
        "from tallystick.node.runtime.signature_workers import process_verifiers\n"
        "workers = process_verifiers(object, 1)\n"
        "asyncio.run(workers.start())\n"
        "os.kill(os.getpid(), 9)\n"
    )
    # The worker inherits the pipes, so they close only when it has exited too.
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=60, check=False
    )
    assert done.returncode == -signal.SIGKILL, done.stderr
