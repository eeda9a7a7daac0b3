"""Runs transaction checks inline, in threads or in processes, behind a single interface.

Transactions are checked in slices of at most `SLICE_SIZE`, yielding to the event loop in between so
that votes are not delayed. In measurements on two cores, inline checking is fastest over 60 s,
while threads help in short runs but add latency. Processes pay off from four cores.

This module also measures the CPU time of all checks and of a sample of bare signature
verifications, which the benchmark uses as its baseline.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from typing import Protocol

import structlog

from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.child_processes import follow_parent, spawn_context
from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.keys import verify_spend_signature
from tallystick.node.core.events import BodyVerdict, CheckedBody

SLICE_SIZE = 256
"""Transactions checked without yielding, about 11 ms on 2026 hardware. Larger slices gain nothing,
and smaller ones cost event loop iterations.
"""

SAMPLE_SIZE = 8
"""Transactions per timing sample."""

SAMPLE_EVERY = 8 * SLICE_SIZE
"""Transactions between timing samples. Sampling adds 0.4% to the cost of checks."""

HANDOFF_MIN = 8
"""Fewest transactions that `OffloadingVerifiers` passes to a worker. The round trip to another
process costs the event loop about as much as several checks, and adds latency.
"""

WORKERS_MAX = 64
"""Maximum number of verifier threads or processes per node."""

_log = structlog.get_logger("verifiers")


class Checker(Protocol):
    """Interface for validating encoded transactions and their signatures.

    Implemented by `node.core.mempool.admission.BodyChecker`, which is pure and may be called from
    any thread, one at a time.
    """

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId], /) -> list[BodyVerdict]: ...


@dataclass(slots=True)
class CheckCounters:
    """Cumulative counts and CPU time of transaction checks since startup."""

    checked_total: int = 0
    check_cpu_seconds: float = 0.0
    """CPU time of complete checks: decoding, canonical form, digest and signatures."""
    sampled_total: int = 0
    sampled_cpu_seconds: float = 0.0
    """CPU time of the sampled signature verifications only, measured in the checking thread."""


class Verifiers(Protocol):
    """The transaction checking interface that the driver uses. Up to `parallel` calls to `check`
    may run concurrently.
    """

    parallel: int
    counters: CheckCounters

    async def check(
        self, bodies: Sequence[bytes], ids: Sequence[BodyId], /
    ) -> tuple[BodyVerdict, ...]:
        """Check transactions and return one result for each, in order. `ids` are their ids in the
        same order.
        """
        ...

    async def close(self) -> None: ...


class InlineVerifiers:
    """Checks transactions on the event loop thread."""

    parallel = 1

    def __init__(self, checker: Checker) -> None:
        self._checker = checker
        self.counters = CheckCounters()
        self._checks_until_sample = SAMPLE_EVERY

    async def check(
        self, bodies: Sequence[bytes], ids: Sequence[BodyId], /
    ) -> tuple[BodyVerdict, ...]:
        results: list[BodyVerdict] = []
        for start in range(0, len(bodies), SLICE_SIZE):
            if start:
                # Yield twice: the first iteration reads the sockets, and the second delivers their
                # frames.
                await asyncio.sleep(0)
                await asyncio.sleep(0)
            slice_bodies = bodies[start : start + SLICE_SIZE]
            slice_ids = ids[start : start + SLICE_SIZE]
            self._checks_until_sample -= len(slice_bodies)
            should_sample = self._checks_until_sample <= 0
            slice_results, cost = _check_transaction_slice(
                self._checker, slice_bodies, slice_ids, should_sample
            )
            if should_sample:
                self._checks_until_sample = SAMPLE_EVERY
            _record_verification_cost(self.counters, cost)
            results += slice_results
        return tuple(results)

    async def close(self) -> None:
        """Do nothing, because there are no workers to stop."""


class PoolVerifiers:
    """Checks slices of transactions in parallel in an executor, and returns the results in
    order.
    """

    def __init__(
        self, executor: Executor, run: Callable[..., "_SliceResult"], parallel: int
    ) -> None:
        self._executor = executor
        self._run = run
        self.parallel = parallel
        self.counters = CheckCounters()
        self._checks_until_sample = SAMPLE_EVERY

    async def check(
        self, bodies: Sequence[bytes], ids: Sequence[BodyId], /
    ) -> tuple[BodyVerdict, ...]:
        loop = asyncio.get_running_loop()
        futures = []
        for start in range(0, len(bodies), SLICE_SIZE):
            slice_bodies = list(bodies[start : start + SLICE_SIZE])
            slice_ids = list(ids[start : start + SLICE_SIZE])
            self._checks_until_sample -= len(slice_bodies)
            should_sample = self._checks_until_sample <= 0
            if should_sample:
                self._checks_until_sample = SAMPLE_EVERY
            futures.append(
                loop.run_in_executor(
                    self._executor, self._run, slice_bodies, slice_ids, should_sample
                )
            )
        try:
            checked_slices = await asyncio.gather(*futures)
        except BrokenProcessPool as error:
            raise OperationalError("a signature verifier process died unexpectedly") from error
        for _, cost in checked_slices:
            _record_verification_cost(self.counters, cost)
        return tuple(result for slice_results, _ in checked_slices for result in slice_results)

    async def start(self) -> None:
        """Start all workers, and return once they respond. Otherwise they start on demand."""
        loop = asyncio.get_running_loop()
        await asyncio.gather(
            *[loop.run_in_executor(self._executor, int) for _ in range(self.parallel)]
        )

    async def close(self) -> None:
        await asyncio.to_thread(self._executor.shutdown, True, cancel_futures=True)


class OffloadingVerifiers:
    """Checks small jobs on the event loop thread, and passes the others to workers.

    Worker processes need a second to start, so the first job of any size starts them. Until they
    respond, all jobs are checked inline, so that neither payments nor proposals wait for them. The
    same applies permanently if they cannot start or one of them dies, which also happens when
    systemd stops the whole service.
    """

    def __init__(self, checker: Checker, workers: PoolVerifiers) -> None:
        self._inline = InlineVerifiers(checker)
        self._workers = workers
        self._starting: asyncio.Task[None] | None = None
        self.has_workers = False
        """Whether large jobs currently go to the workers."""
        self.parallel = workers.parallel
        self.counters = self._inline.counters = workers.counters

    async def check(
        self, bodies: Sequence[bytes], ids: Sequence[BodyId], /
    ) -> tuple[BodyVerdict, ...]:
        self._starting = self._starting or asyncio.create_task(self._start_workers())
        if self.has_workers and len(bodies) >= HANDOFF_MIN:
            try:
                return await self._workers.check(bodies, ids)
            except (OperationalError, BrokenProcessPool) as error:
                self.has_workers = False
                report_no_workers(error)
        return await self._inline.check(bodies, ids)

    async def _start_workers(self) -> None:
        try:
            await self._workers.start()
            self.has_workers = True
        except (BrokenProcessPool, OSError) as error:
            report_no_workers(error)

    async def close(self) -> None:
        await cancel_and_wait(self._starting)
        await self._workers.close()


def report_no_workers(error: Exception) -> None:
    """Log that the node verifies signatures itself until it is restarted, which is slower."""
    _log.warning("no signature verifier processes; checking inline", error=str(error))


def create_thread_verifiers(checker: Checker, threads: int) -> PoolVerifiers:
    """Create verifiers backed by a thread pool. The threads run in parallel because libsecp256k1
    releases the GIL. The checker must be thread-safe.
    """

    def run(bodies: Sequence[bytes], ids: Sequence[BodyId], sample: bool) -> _SliceResult:
        return _check_transaction_slice(checker, bodies, ids, sample)

    _check_worker_count(threads)
    return PoolVerifiers(ThreadPoolExecutor(threads, thread_name_prefix="verifier"), run, threads)


def create_process_verifiers(make_checker: Callable[[], Checker], processes: int) -> PoolVerifiers:
    """Create verifiers backed by a process pool. `make_checker` runs once in each process and must
    be a module-level function or a partial of one.
    """
    _check_worker_count(processes)
    executor = ProcessPoolExecutor(
        processes,
        mp_context=spawn_context(),
        initializer=_init_worker_process,
        initargs=(make_checker,),
    )
    return PoolVerifiers(executor, _check_in_worker_process, processes)


_Cost = tuple[int, int, int, int]
"""(transactions checked, their CPU time in ns, signatures sampled, their CPU time in ns)."""
_SliceResult = tuple[list[BodyVerdict], _Cost]

_process_checker: list[Checker] = []


def _init_worker_process(make_checker: Callable[[], Checker]) -> None:
    follow_parent()
    _process_checker.append(make_checker())


def _check_in_worker_process(
    bodies: Sequence[bytes], ids: Sequence[BodyId], sample: bool
) -> _SliceResult:
    return _check_transaction_slice(_process_checker[0], bodies, ids, sample)


def _check_transaction_slice(
    checker: Checker, bodies: Sequence[bytes], ids: Sequence[BodyId], sample: bool
) -> _SliceResult:
    started_ns = time.thread_time_ns()
    verdicts = checker.check_all(list(bodies), ids)
    ended_ns = time.thread_time_ns()
    sampled, sampled_ns = _sample_signature_cost(verdicts) if sample else (0, 0)
    return verdicts, (len(verdicts), ended_ns - started_ns, sampled, sampled_ns)


def _sample_signature_cost(results: Sequence[BodyVerdict]) -> tuple[int, int]:
    """Measure the cost of signature verification by re-verifying a few valid transactions. Return
    the number of signatures and the CPU time in nanoseconds.

    The whole sample is timed at once, because reading the clock for each signature would distort
    the result.
    """
    valid_bodies = [result for result in results if isinstance(result, CheckedBody)]
    samples = [(body.digest, body.transaction.witnesses) for body in valid_bodies[:SAMPLE_SIZE]]
    started_ns = time.thread_time_ns()
    for digest, witnesses in samples:
        for witness in witnesses:
            verify_spend_signature(witness.key, digest, witness.signature)
    spent_ns = time.thread_time_ns() - started_ns
    return sum(len(witnesses) for _, witnesses in samples), spent_ns


def _record_verification_cost(counters: CheckCounters, cost: _Cost) -> None:
    checked, check_ns, sampled, sampled_ns = cost
    counters.checked_total += checked
    counters.check_cpu_seconds += check_ns / 1e9
    counters.sampled_total += sampled
    counters.sampled_cpu_seconds += sampled_ns / 1e9


def _check_worker_count(workers: int) -> None:
    if not 1 <= workers <= WORKERS_MAX:
        raise ValueError(
            f"the number of signature verifier workers must be 1 to {WORKERS_MAX}, not {workers}"
        )
