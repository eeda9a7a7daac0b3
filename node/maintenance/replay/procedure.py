"""Plans a replay, runs its segments in parallel, and joins their results.

Every segment starts from an untrusted state, and the previous segment must arrive at exactly that
state. By induction from genesis, the result equals that of one sequential replay. A wrong state is
reported and dropped, and the two segments around it are executed again as one.
"""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from itertools import chain
from pathlib import Path

from tallystick.common.errors import OperationalError, require_present
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.problems import Problem, ProblemKind
from tallystick.node.maintenance.replay.segment import ReplayPosition
from tallystick.node.maintenance.replay.segment_feed import (
    Segment,
    SegmentFeed,
    SegmentResult,
    SnapshotOutput,
)
from tallystick.node.maintenance.replay.state_snapshots import State, StoredState
from tallystick.node.maintenance.replay.workers import (
    ATTEMPTS_MAX,
    Transport,
    WorkerLost,
    WorkerPool,
)
from tallystick.node.maintenance.verify.findings import (
    EXIT_DAMAGED,
    EXIT_DIVERGED,
    EXIT_OK,
    Progress,
    ignore_progress,
)


class Status(StrEnum):
    """What a replay established about one segment."""

    VERIFIED = "verified"
    CONDITIONAL = "conditional"
    """Executed without a problem, but an earlier segment failed. The used ids of its starting state
    are therefore unproven.
    """
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class ReplayReport:
    segments: tuple[tuple[Segment, Status, ReplayPosition], ...]
    problems: tuple[Problem, ...]
    workers: int
    workers_lost: int
    snapshots_written: tuple[Path, ...]

    @property
    def verified_height(self) -> ReplayPosition:
        """The last block up to which the history is verified without a gap."""
        failed = [position for _, status, position in self.segments if status is Status.FAILED]
        return failed[0] if failed else self.segments[-1][2]

    @property
    def exit_code(self) -> int:
        if any(problem.kind is ProblemKind.DIVERGED for problem in self.problems):
            return EXIT_DIVERGED
        return EXIT_DAMAGED if self.problems else EXIT_OK


@dataclass(slots=True)
class ParallelReplay:
    """Re-executes the blocks from `first` to `last` on up to `workers` workers."""

    history: History
    connect: Callable[[], Transport]
    workers: int
    first: int = 1
    """The replay starts at the last state before this block, or at genesis."""
    last: int | None = None
    """The default is the highest block that any source claims."""
    output: SnapshotOutput | None = None
    progress: Progress = ignore_progress
    on_event: Callable[[str], None] = lambda message: None
    """Receives a message whenever a segment starts or loses its worker."""
    _results: dict[Segment, SegmentResult] = field(default_factory=dict)
    _wrong_states: dict[State, list[Problem]] = field(default_factory=dict)
    _executed_blocks: dict[Segment, int] = field(default_factory=dict)
    _total_blocks: int = 0
    _workers_lost: int = 0

    async def run(self) -> ReplayReport:
        """Run the replay. Raises `OperationalError` if it cannot be completed, as opposed to
        finding problems in the sources.
        """
        plan = self._plan_segments()
        pool_size = min(self.workers, len(plan))
        pool = WorkerPool(self.connect, pool_size)
        try:
            # A wrong starting state changes the plan, so repeat until the plan is stable.
            while True:
                pending_segments = self._sort_longest_first(
                    [candidate for candidate in plan if candidate not in self._results]
                )
                self._total_blocks += sum(
                    segment.last_height - segment.first_height + 1 for segment in pending_segments
                )
                await asyncio.gather(
                    *(self._execute_segment(pool, segment) for segment in pending_segments)
                )
                self._record_invalid_states(plan)
                previous_plan = plan
                plan = self._plan_segments()
                if plan == previous_plan:
                    break
        finally:
            pool.close()
        segments = tuple(self._iter_statuses(plan))
        problems = list(chain.from_iterable(self._wrong_states.values()))
        problems += [position.problem for _, _, position in segments if position.problem]
        problems.sort(key=lambda problem: problem.height)
        written_paths = {path for segment in plan for path in self._results[segment].snapshot_paths}
        all_paths = {path for result in self._results.values() for path in result.snapshot_paths}
        for path in all_paths - written_paths:
            shutil.rmtree(path, ignore_errors=True)  # it may derive from a wrong state
        return ReplayReport(
            segments, tuple(problems), pool_size, self._workers_lost, tuple(sorted(written_paths))
        )

    def _plan_segments(self) -> list[Segment]:
        """Split the requested blocks at each state that is not known to be wrong."""
        last_height = self.last or self.history.height
        if not last_height:
            raise OperationalError("the sources contain no blocks")
        if self.first > last_height:
            raise OperationalError(f"--from is {self.first}, but the last block is {last_height}")
        usable_states = [state for state in self.history.states if state not in self._wrong_states]
        states_by_height: dict[int, State | None] = {0: None}
        for state in usable_states:
            if state.height < last_height:
                states_by_height.setdefault(state.height, state)
        lowest_start = max(height for height in states_by_height if height < self.first)
        start_heights = sorted(height for height in states_by_height if height >= lowest_start)
        end_heights = [*start_heights[1:], last_height]
        return [
            Segment(states_by_height[start_height], end_height)
            for start_height, end_height in zip(start_heights, end_heights, strict=True)
        ]

    def _sort_longest_first(self, segments: list[Segment]) -> list[Segment]:
        """Order segments so that no worker is left with a long one at the end.

        A segment that ends at a ledger's state comes first, because the comparison scans every id
        that the ledger has not pruned.
        """
        sizes = self.history.estimate_range_bytes(
            [(segment.first_height, segment.last_height) for segment in segments]
        )
        ledger_heights = {
            state.height for state in self.history.states if isinstance(state, StoredState)
        }
        ranks = {
            segment: (segment.last_height in ledger_heights, size)
            for segment, size in zip(segments, sizes, strict=True)
        }
        return sorted(segments, key=lambda segment: ranks[segment], reverse=True)

    def _record_invalid_states(self, plan: list[Segment]) -> None:
        """Record the states that this round has shown to be wrong.

        A segment that started from a wrong state proves nothing about later states, which are
        compared again in the next round. The previous segment's description is preferred, because
        it names the rows.
        """
        follows_wrong_state = False
        for segment in plan:
            if segment.start in self._wrong_states:
                follows_wrong_state = True
            result = self._results[segment]
            if not follows_wrong_state:
                for state, problems in result.wrong_states.items():
                    self._wrong_states.setdefault(state, problems)
            if result.position is None:
                follows_wrong_state = True

    def _iter_statuses(
        self, plan: list[Segment]
    ) -> Iterator[tuple[Segment, Status, ReplayPosition]]:
        status = Status.VERIFIED
        for segment in plan:
            position = require_present(
                self._results[segment].position, "a wrong state is in the plan"
            )
            yield segment, Status.FAILED if position.problem else status, position
            if position.problem:
                status = Status.CONDITIONAL

    async def _execute_segment(self, pool: WorkerPool, segment: Segment) -> None:
        claimed_states = [
            state for state in self.history.states if state.height == segment.last_height
        ]
        on_height = partial(self._report_progress, segment)
        for _ in range(ATTEMPTS_MAX):
            try:
                async with pool.acquire() as worker:
                    self.on_event(f"{segment}: started by {worker.name}")
                    feed = SegmentFeed(self.history, segment, worker, self.output, on_height)
                    self._results[segment] = await feed.run(claimed_states)
            except WorkerLost:
                self._workers_lost += 1
                self.on_event(f"{segment}: {worker.name} was lost; starting again")
            else:
                return
        raise OperationalError(
            f"{segment} lost its worker {ATTEMPTS_MAX} times. A worker holds the state tree in "
            "memory; try fewer --workers"
        )

    def _report_progress(self, segment: Segment, height: int) -> None:
        self._executed_blocks[segment] = height - segment.first_height + 1
        self.progress("blocks", sum(self._executed_blocks.values()), self._total_blocks)
