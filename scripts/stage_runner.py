"""Runs the stages of `./scripts/test` as concurrent processes, and measures them.

`stage_plans.py` decides which stages there are, and in what order they start.
"""

import os
import signal
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

NO_TESTS_SELECTED = 5
"""An exit status of pytest. `-k` can leave a stage without tests."""
POLL_INTERVAL_S = 0.1
CORES = max(2, len(os.sched_getaffinity(0)))


@dataclass(frozen=True, slots=True)
class Stage:
    """One process: a pytest invocation or another check."""

    name: str
    command: tuple[str, ...]
    is_pytest: bool = False


@dataclass(frozen=True, slots=True)
class Plan:
    """The queued stages start in order, `slots` at a time, but only one per core on a busy machine.
    Background stages start immediately.
    """

    queue: tuple[Stage, ...]
    background: tuple[Stage, ...] = ()
    slots: int = 1
    """With one slot, the output of the queued stages is shown while they run."""
    before_queue: tuple[Stage, ...] = ()
    """Stages that run first, one at a time. The queue waits for them."""
    fillers: tuple[Stage, ...] = ()
    """Stages that use at most one core. They have the last slot from the start, and the other
    slots once the queue is empty.
    """

    @property
    def stages(self) -> tuple[Stage, ...]:
        return (*self.background, *self.before_queue, *self.queue, *self.fillers)

    def keep_stages(self, names: Collection[str]) -> "Plan":
        """Return this plan with only the named stages."""
        queue, background, before_queue, fillers = (
            tuple(stage for stage in stages if stage.name in names)
            for stages in (self.queue, self.background, self.before_queue, self.fillers)
        )
        return Plan(queue, background, self.slots, before_queue, fillers)


class StageResult(NamedTuple):
    stage: Stage
    has_failed: bool
    output: str
    start_s: float
    """Since the start of the run."""
    duration_s: float
    cpu_s: float
    """Of the process, and of the descendants that were waited for."""
    idle_s: float
    """Of all the machine's cores while the stage ran."""


class _RunningStage:
    def __init__(self, stage: Stage, environment: dict[str, str], is_live: bool) -> None:
        self._stage, self._started_s = stage, time.monotonic()
        self._idle_before_s = _read_idle_s()
        self._output = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        self._process = subprocess.Popen(
            stage.command,
            env=os.environ | environment,
            stdin=None if is_live else subprocess.DEVNULL,
            stdout=None if is_live else self._output,
            stderr=None if is_live else self._output,
        )

    def poll(self, run_started_s: float) -> StageResult | None:
        """Return the result if the process has ended."""
        pid, status, usage = os.wait4(self._process.pid, os.WNOHANG)
        if not pid:
            return None
        code = self._process.returncode = os.waitstatus_to_exitcode(status)
        with self._output:
            self._output.seek(0)
            return StageResult(
                self._stage,
                has_failed=code != 0 and not (self._stage.is_pytest and code == NO_TESTS_SELECTED),
                output=self._output.read(),
                start_s=self._started_s - run_started_s,
                duration_s=time.monotonic() - self._started_s,
                cpu_s=usage.ru_utime + usage.ru_stime,
                idle_s=_read_idle_s() - self._idle_before_s,
            )

    def interrupt(self) -> None:
        self._process.send_signal(signal.SIGINT)

    def wait(self) -> None:
        self._process.wait()
        self._output.close()


def run_plan(
    plan: Plan, on_result: Callable[[StageResult], None] = lambda _: None
) -> list[StageResult]:
    """Run all stages, print the output of each when it ends, and return the results."""
    started_s = time.monotonic()
    first, queue, fillers = deque(plan.before_queue), deque(plan.queue), deque(plan.fillers)
    background = sorted(plan.background, key=lambda stage: not stage.is_pytest)
    worker_count = plan.slots + sum(stage.is_pytest for stage in background)
    running: dict[int, _RunningStage] = {}
    results: list[StageResult] = []

    def start(stage: Stage, slot: int) -> None:
        # `free_base_port` and `find_free_ports` give each pytest-xdist worker its own ports.
        worker = {
            "PYTEST_XDIST_WORKER": f"gw{slot}",
            "PYTEST_XDIST_WORKER_COUNT": str(worker_count),
        }
        is_live = slot == 0 and plan.slots == 1
        if slot < plan.slots:
            print(f"started: {stage.name}", flush=True)
        running[slot] = _RunningStage(stage, worker if stage.is_pytest else {}, is_live)

    try:
        for slot, stage in enumerate(background, plan.slots):
            start(stage, slot)
        while first or queue or fillers or running:
            is_queue_open = {result.stage for result in results}.issuperset(plan.before_queue)
            for slot in sorted(set(range(plan.slots)) - running.keys()):
                if first and slot == 0:
                    start(first.popleft(), slot)
                elif fillers and slot == plan.slots - 1:
                    start(fillers.popleft(), slot)
                elif is_queue_open and (queue or fillers) and (slot < CORES or _has_idle_core()):
                    start((queue or fillers).popleft(), slot)
            time.sleep(POLL_INTERVAL_S)
            for slot in list(running):
                if result := running[slot].poll(started_s):
                    del running[slot]
                    results.append(result)
                    _print_result(result)
                    on_result(result)
    finally:
        for process in running.values():
            process.interrupt()
        for process in running.values():
            process.wait()
    return results


def _read_idle_s() -> float:
    """Return the sum of the cores' idle times since the machine started."""
    return float(Path("/proc/uptime").read_text().split()[1])


def _has_idle_core() -> bool:
    """A network uses CPU time for as long as it runs, so on a busy machine, one more stage at a
    time only makes the run longer.
    """
    return os.getloadavg()[0] < CORES + 1  # servers work in bursts


def _print_result(result: StageResult) -> None:
    status = "FAILED" if result.has_failed else "ok"
    print(f"\n{result.stage.name}: {status} ({result.duration_s:.1f} s)", flush=True)
    if result.has_failed or result.stage.is_pytest:
        print(result.output, end="", flush=True)


def format_durations(results: Sequence[StageResult]) -> str:
    """Return a table of each stage's start, duration, CPU time and idle time, in minutes."""
    rows = [
        f"{result.start_s / 60:6.1f}{result.duration_s / 60:9.1f}{result.cpu_s / 60:6.1f}"
        f"{result.idle_s / 60:6.1f}  {result.stage.name}{' (FAILED)' if result.has_failed else ''}"
        for result in sorted(results, key=lambda result: result.start_s)
    ]
    total = f"{sum(result.cpu_s for result in results) / 60:21.1f}        total"
    return "\n".join([" start duration   CPU  idle  stage (times in minutes)", *rows, total])
