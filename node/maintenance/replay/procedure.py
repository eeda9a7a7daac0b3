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
from pathlib import Path

from tallystick.network.wire.errors import OperationalError, present
from tallystick.node.maintenance.replay.history import History
from tallystick.node.maintenance.replay.problems import Kind, Problem
from tallystick.node.maintenance.replay.segment import Position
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
    EXIT_SOUND,
    Progress,
    silent,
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
    """The result of a replay."""

    segments: tuple[tuple[Segment, Status, Position], ...]
    problems: tuple[Problem, ...]
    workers: int
    workers_lost: int
    snapshots_written: tuple[Path, ...]

    @property
    def verified(self) -> Position:
        """The last block up to which the history is verified without a gap."""
        failed = [position for _, status, position in self.segments if status is Status.FAILED]
        return failed[0] if failed else self.segments[-1][2]

    @property
    def exit_code(self) -> int:
        if any(problem.kind is Kind.DIVERGED for problem in self.problems):
            return EXIT_DIVERGED
        return EXIT_DAMAGED if self.problems else EXIT_SOUND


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
    progress: Progress = silent
    on_event: Callable[[str], None] = lambda message: None
    """Receives a message whenever a segment starts or loses its worker."""
    _results: dict[Segment, SegmentResult] = field(default_factory=dict)
    _wrong: dict[State, list[Problem]] = field(default_factory=dict)
    _executed: dict[Segment, int] = field(default_factory=dict)
    _blocks: int = 0
    _lost: int = 0

    async def run(self) -> ReplayReport:
        """Run the replay. Raises `OperationalError` if it cannot be completed, as opposed to
        finding problems in the sources.
        """
        plan = self._plan()
        size = min(self.workers, len(plan))
        pool = WorkerPool(self.connect, size)
        try:
            while True:
                due = self._longest_first([each for each in plan if each not in self._results])
                self._blocks += sum(segment.last - segment.first + 1 for segment in due)
                await asyncio.gather(*(self._execute(pool, segment) for segment in due))
                self._note_wrong_states(plan)
                executed, plan = plan, self._plan()
                if plan == executed:
                    break
        finally:
            pool.close()
        segments = tuple(self._statuses(plan))
        problems = [each for found in self._wrong.values() for each in found]
        problems += [position.problem for _, _, position in segments if position.problem]
        problems.sort(key=lambda problem: problem.height)
        written = {path for segment in plan for path in self._results[segment].written}
        for path in {path for each in self._results.values() for path in each.written} - written:
            shutil.rmtree(path, ignore_errors=True)  # it may derive from a wrong state
        return ReplayReport(segments, tuple(problems), size, self._lost, tuple(sorted(written)))

    def _plan(self) -> list[Segment]:
        last = self.last or self.history.height
        if not last:
            raise OperationalError("the sources contain no blocks")
        if self.first > last:
            raise OperationalError(f"--from is {self.first}, but the last block is {last}")
        usable = [each for each in self.history.states if each not in self._wrong]
        starts: dict[int, State | None] = {0: None}
        for state in usable:
            if state.height < last:
                starts.setdefault(state.height, state)
        lowest = max(height for height in starts if height < self.first)
        heights = sorted(height for height in starts if height >= lowest)
        ends = [*heights[1:], last]
        return [Segment(starts[at], end) for at, end in zip(heights, ends, strict=True)]

    def _longest_first(self, segments: list[Segment]) -> list[Segment]:
        """Order segments so that no worker is left with a long one at the end.

        A segment that ends at a ledger's state comes first, because the comparison scans every id
        that the ledger has not pruned.
        """
        sizes = self.history.estimated_bytes([(each.first, each.last) for each in segments])
        ledgers = {each.height for each in self.history.states if isinstance(each, StoredState)}
        ranks = {s: (s.last in ledgers, size) for s, size in zip(segments, sizes, strict=True)}
        return sorted(segments, key=ranks.__getitem__, reverse=True)

    def _note_wrong_states(self, plan: list[Segment]) -> None:
        """Record the states that this round has shown to be wrong.

        A segment that started from a wrong state proves nothing about later states, which are
        compared again in the next round. The previous segment's description is preferred, because
        it names the rows.
        """
        follows_wrong_state = False
        for segment in plan:
            follows_wrong_state = follows_wrong_state or segment.start in self._wrong
            result = self._results[segment]
            for state, problems in result.wrong_states.items():
                if not follows_wrong_state:
                    self._wrong.setdefault(state, problems)
            follows_wrong_state = follows_wrong_state or result.position is None

    def _statuses(self, plan: list[Segment]) -> Iterator[tuple[Segment, Status, Position]]:
        status = Status.VERIFIED
        for segment in plan:
            position = present(self._results[segment].position, "a wrong state is in the plan")
            yield segment, Status.FAILED if position.problem else status, position
            if position.problem:
                status = Status.CONDITIONAL

    async def _execute(self, pool: WorkerPool, segment: Segment) -> None:
        claims = [each for each in self.history.states if each.height == segment.last]
        on_height = partial(self._advance, segment)
        for _ in range(ATTEMPTS_MAX):
            try:
                async with pool.lend() as worker:
                    self.on_event(f"{segment}: started by {worker.name}")
                    feed = SegmentFeed(self.history, segment, worker, self.output, on_height)
                    self._results[segment] = await feed.run(claims)
            except WorkerLost:
                self._lost += 1
                self.on_event(f"{segment}: {worker.name} was lost; starting again")
            else:
                return
        raise OperationalError(
            f"{segment} lost its worker {ATTEMPTS_MAX} times. A worker holds the state tree in "
            "memory; try fewer --workers"
        )

    def _advance(self, segment: Segment, height: int) -> None:
        self._executed[segment] = height - segment.first + 1
        self.progress("blocks", sum(self._executed.values()), self._blocks)
