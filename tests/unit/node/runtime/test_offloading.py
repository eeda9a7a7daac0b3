"""Tests that verifier processes speed up large jobs but are never needed for a node to work."""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import BodyVerdict, InvalidBody
from tallystick.node.runtime.signature_workers import (
    HANDOFF_MIN,
    OffloadingVerifiers,
    create_process_verifiers,
)


class PidReportingChecker:
    """A fake checker that reports the process in which it runs."""

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]:
        return [InvalidBody(body_id, RejectReason.MALFORMED, str(os.getpid())) for body_id in ids]


async def get_checker_pid(verifiers: OffloadingVerifiers, count: int) -> int:
    verdicts = await verifiers.check([b"x"] * count, [BodyId(b"x")] * count)
    assert len(verdicts) == count
    (pid,) = {verdict.detail for verdict in verdicts if isinstance(verdict, InvalidBody)}
    return int(pid)


async def test_large_jobs_use_workers_and_fall_back_to_inline_execution() -> None:
    verifiers = OffloadingVerifiers(
        PidReportingChecker(), create_process_verifiers(PidReportingChecker, 1)
    )
    try:
        assert (
            await get_checker_pid(verifiers, HANDOFF_MIN) == os.getpid()
        )  # the worker is starting
        await wait_until_async(lambda: verifiers.has_workers)
        worker_pid = await get_checker_pid(verifiers, HANDOFF_MIN)
        assert worker_pid != os.getpid()
        assert await get_checker_pid(verifiers, HANDOFF_MIN - 1) == os.getpid()
        os.kill(worker_pid, signal.SIGINT)  # Ctrl-C reaches the whole process group
        assert await get_checker_pid(verifiers, HANDOFF_MIN) == worker_pid
        os.kill(worker_pid, signal.SIGKILL)
        assert await get_checker_pid(verifiers, HANDOFF_MIN) == os.getpid()
        assert not verifiers.has_workers
        assert verifiers.counters.checked_total == 5 * HANDOFF_MIN - 1
    finally:
        await verifiers.close()


def test_workers_exit_when_node_is_killed() -> None:
    program = (
        "import asyncio, os\n"
        "from tallystick.node.runtime.signature_workers import create_process_verifiers\n"
        "workers = create_process_verifiers(object, 1)\n"
        "asyncio.run(workers.start())\n"
        "os.kill(os.getpid(), 9)\n"
    )
    # The worker inherits the pipes, so they close only when it has exited too.
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=TIMEOUT_S, check=False
    )
    assert result.returncode == -signal.SIGKILL, result.stderr
