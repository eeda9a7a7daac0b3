"""Runs the bank at a steady rate, with a day's operations between a quiet first and last sixth.

The failover restarts the services, so it comes first. The second sixth then warms them up, and the
same processes run the jobs and the rest of the time. The warm-up includes a list import, because
the fraud service's memory rises most when it first holds two versions of a list.
"""

import asyncio
import time
import traceback
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from pathlib import Path

from rich.markup import escape
from sqlalchemy import func, select

from benches.bank_age import commands
from benches.bank_age.banks import SERVICES
from benches.bank_age.jobs import DATABASE, BankJobs
from benches.bank_age.run_record import (
    FAILOVER,
    FIRST,
    JOBS,
    LAST,
    QUIET,
    WARM_UP,
    Period,
    RunRecord,
    Sample,
)
from benches.bank_age.steady_load import SteadyLoad, choose_rate, read_idle_s_per_core
from benches.bank_age.stores import back_up_continuously, run_on_stores
from benches.runner import log_progress
from localnet.errors import ScriptError
from localnet.waiting import TIMEOUT_S
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES

SAMPLES_PER_SIXTH = 60
SAMPLE_S_MIN = 2.0
PROBE_S_MAX = 20.0
"""The length of each measurement that leads to the rate. A short run takes a tenth of its own."""
JOB_TIMEOUT_S = 2 * TIMEOUT_S
SLOW_JOBS_SIXTHS = 5.25
"""The rescreening, the statement and the backup may last until this many sixths have passed."""


class LongRun:
    """Adds what it observes to a record, and saves that. It continues after a failed job."""

    def __init__(self, jobs: BankJobs, record: RunRecord, file: Path) -> None:
        self._jobs, self._record, self._file = jobs, record, file
        self._load = SteadyLoad(jobs.traffic, record.errors)
        self._sixth_s = 10 * record.minutes

    async def run(self) -> None:
        """Choose the rate unless the record has one, run at it, and then open the busiest case."""
        record, jobs = self._record, self._jobs
        if not record.per_s:
            await self._choose_rate()
        log_progress(f"running at {record.per_s:.1f} payments/s")
        async with self._load.run(record.per_s):
            await asyncio.sleep(self._sixth_s / 10)  # the first sixth must not pay for the start
            jobs.traffic.instant_payments = record.instant_payments
            async with asyncio.TaskGroup() as group:
                sampler = group.create_task(self._sample_periodically())
                await self._run_periods()
                sampler.cancel()
        await self._run_job("case page", self._measure_case_page())
        await self._run_job("alert count", self._count_alerts())

    async def _choose_rate(self) -> None:
        record, probe_s = self._record, min(PROBE_S_MAX, 6 * self._record.minutes)
        record.peak_per_s = await self._load.measure_peak_per_s(probe_s)
        log_progress(f"ordinary payments peak at {record.peak_per_s:.1f}/s")
        await asyncio.to_thread(self._jobs.bank.wait_until_current)
        measure_idle_share = partial(self._load.measure_idle_share, probe_s)
        record.per_s = await choose_rate(record.peak_per_s, measure_idle_share)

    async def _run_periods(self) -> None:
        started_s, sixth_s = time.monotonic(), self._sixth_s

        async def wait_for_sixths(sixths: int, seconds_min: float) -> None:
            await asyncio.sleep(max(seconds_min, started_s + sixths * sixth_s - time.monotonic()))

        async def warm_up() -> None:
            timeout_s = max(JOB_TIMEOUT_S, 2 * sixth_s)
            await self._run_job("warm-up import", self._jobs.rescreen(), timeout_s)
            await wait_for_sixths(2, sixth_s / 10)

        await self._observe(FIRST, asyncio.sleep(sixth_s))
        await self._observe(FAILOVER, self._run_job("failover", self._fail_over()))
        await self._observe(WARM_UP, warm_up())
        await self._observe(JOBS, self._run_jobs(started_s + SLOW_JOBS_SIXTHS * sixth_s))
        await self._observe(QUIET, wait_for_sixths(5, sixth_s / 10))
        await self._observe(LAST, self._measure_wal(sixth_s))

    async def _measure_wal(self, seconds: float) -> None:
        jobs = self._jobs
        first_bytes, first_count = await jobs.read_wal_bytes(), jobs.traffic.settled
        await asyncio.sleep(seconds)
        if count := jobs.traffic.settled - first_count:
            self._record.wal_bytes_each = (await jobs.read_wal_bytes() - first_bytes) // count

    async def _fail_over(self) -> None:
        await self._jobs.measure_failover()
        await self._load.wait_for_open_payments()

    async def _run_jobs(self, until_s: float) -> None:
        jobs = self._jobs
        async with asyncio.TaskGroup() as group:

            def start(name: str, job: Awaitable[None]) -> None:
                timeout_s = max(JOB_TIMEOUT_S, until_s - time.monotonic())
                group.create_task(self._run_job(name, job, timeout_s))

            start("list import and rescreening", jobs.rescreen())
            await asyncio.sleep(self._sixth_s / 20)  # the others run beside the rescreening
            start("statement", jobs.traffic.request_statement(jobs.day))
            start("backup", asyncio.to_thread(self._back_up))
        await self._run_job("erasure", self._erase())  # it would discard an unfinished statement

    def _back_up(self) -> None:
        back_up_continuously(self._jobs.bank.network)
        commands.back_up(self._jobs.bank, "--no-store")

    async def _erase(self) -> None:
        order = await self._jobs.traffic.pay(is_outgoing=True)
        await asyncio.to_thread(commands.erase, self._jobs.bank, order.creditor.iban)

    async def _measure_case_page(self) -> None:
        self._record.case_page_cpu_ms = await self._jobs.measure_case_cpu_ms()

    async def _count_alerts(self) -> None:
        config = self._jobs.bank.layout.books_config
        count = await asyncio.to_thread(run_on_stores, config, _count_open_alerts)
        self._record.open_alerts = count

    async def _run_job(
        self, name: str, job: Awaitable[None], timeout_s: float = JOB_TIMEOUT_S
    ) -> None:
        started_s = time.monotonic()
        try:
            async with asyncio.timeout(timeout_s):
                await job
        except Exception as error:  # noqa: BLE001  # the run fails at its end
            traceback.print_exception(error)
            seconds = time.monotonic() - started_s
            self._record.errors.append(f"{name}, after {seconds:.0f} s: {error!r}")
        else:
            self._record.job_durations_s[name] = time.monotonic() - started_s
            log_progress(f"{time.strftime('%X')} {name}: done")

    async def _observe(self, name: str, work: Awaitable[None]) -> None:
        rejected = sum(bool(payment.rejection) for payment in self._record.instant_payments)
        log_progress(escape(f"{time.strftime('%X')} {name}; {rejected} instant payments expired"))
        first = await self._take_sample()
        await work
        self._record.periods[name] = Period(first, await self._take_sample())

    async def _sample_periodically(self) -> None:
        while True:
            await asyncio.sleep(max(SAMPLE_S_MIN, self._sixth_s / SAMPLES_PER_SIXTH))
            await self._take_sample()
            try:  # in a thread, because the hubs would miss deadlines while a busy disk syncs
                await asyncio.to_thread(self._record.save, self._file)
            except OSError as error:
                log_progress(escape(f"cannot save the results; will retry: {error}"))

    async def _take_sample(self) -> Sample:
        sample = await asyncio.to_thread(self._read_sample)
        self._record.samples.append(sample)
        return sample

    def _read_sample(self) -> Sample:
        jobs = self._jobs
        totals = time.monotonic(), jobs.traffic.settled, read_idle_s_per_core()
        sample = Sample(*totals, cpu_s={DATABASE: jobs.read_database_cpu_s()}, memory_mb={})
        for name in SERVICES:
            with suppress(ScriptError, KeyError):  # it is down, or above its memory limit
                sample.memory_mb[name], sample.cpu_s[name] = jobs.bank.read_usage(name)
        return sample


async def _count_open_alerts(books: Books) -> int:
    is_filed_in = (ALERTS.c.bank == CASES.c.bank) & (ALERTS.c.case_number == CASES.c.number)
    query = select(func.count()).where(is_filed_in, CASES.c.closed_ms.is_(None))
    return await books.database.read(lambda connection: connection.scalars(query).one())
