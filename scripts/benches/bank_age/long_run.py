"""Runs the bank at a steady rate, with a day's operations between a quiet first and last sixth."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count, pairwise
from statistics import median

from rich.markup import escape

from benches.bank_age import commands
from benches.bank_age.banks import Bank
from benches.bank_age.jobs import BankJobs, describe_failure
from benches.ledger_age.usage import Usage
from benches.runner import Result, log_progress
from localnet.errors import ScriptError

INSTANT_EVERY = 5
"""Every fifth payment is instant. It is odd, because the direction alternates."""
FIRST_STEP_PER_S = 4.0
STEP_FACTOR = 1.25
STEP_S = 20


async def run_with_events(jobs: BankJobs, minutes: float, per_s: float) -> Result:
    """Return the services' usage in each quiet period, and the instant payments that each lost.

    The rate is half of the measured peak unless `per_s` is given. Slow events extend the run.
    """
    result: Result = {}
    per_s = per_s or await _find_peak_per_s(jobs) / 2
    sixth_s, started_s = 10 * minutes, time.monotonic()
    starts_s: dict[str, float] = {}

    async def observe(seconds: float) -> Result:
        return await jobs.observe(asyncio.sleep(seconds), per_s * seconds)

    async def run_command(command: Callable[[Bank], Usage]) -> Result:
        return {"command": await jobs.run(command, jobs.bank)}

    async def close_day() -> Result:
        statement, backup = await asyncio.gather(
            jobs.measure_statement(), run_command(commands.back_up)
        )
        return statement | backup

    # The failover restarts the services, so a leak shows in the period before it.
    events: dict[str, Callable[[], Awaitable[Result]]] = {
        "warm-up": partial(observe, sixth_s / 5),
        "first sixth": partial(observe, sixth_s),
        "list": partial(run_command, commands.import_list),  # its rescreening runs beside the rest
        "statement and backup": close_day,
        "import": jobs.measure_import,
        "erasure": jobs.measure_erasure,
        "before the failover": lambda: observe(
            max(sixth_s / 5, started_s + 4.8 * sixth_s - time.monotonic())
        ),
        "failover": jobs.measure_failover,
        "recovery": partial(observe, sixth_s / 5),
        "last sixth": partial(observe, sixth_s),
    }
    async with asyncio.TaskGroup() as group:
        sender = group.create_task(_send_steadily(jobs, per_s, group))
        for name, event in events.items():
            lost = len(jobs.traffic.rejection_times_s)
            log_progress(f"{time.strftime('%X')} {name}, after {lost} instant timeouts")
            starts_s[name] = time.monotonic()
            jobs.traffic.instant_durations_s.clear()
            try:
                rows = await event()
            except (ScriptError, TimeoutError) as error:
                rows = describe_failure(error)
            rows |= _summarize_durations(jobs.traffic.instant_durations_s)
            log_progress(escape(f"{name}: {rows}"))
            result |= {f"{name}, {label}": figures for label, figures in rows.items()}
        sender.cancel()
    periods = pairwise([*starts_s.values(), time.monotonic()])
    for name, (start_s, end_s) in zip(starts_s, periods, strict=True):
        lost = sum(start_s <= sent_s < end_s for sent_s in jobs.traffic.rejection_times_s)
        result[name] = {"seconds": round(end_s - start_s), "instant_timeouts": lost}
    return result | {"rate": {"per_s": round(per_s, 1)}}


def _summarize_durations(durations_s: list[float]) -> Result:
    if not durations_s:
        return {}
    figures = {"median_s": median(durations_s), "slowest_payment_s": max(durations_s)}
    return {"instant status": {name: round(value, 1) for name, value in figures.items()}}


async def _find_peak_per_s(jobs: BankJobs) -> float:
    """Raise the rate in steps, and return the last at which no instant payment timed out."""
    per_s = FIRST_STEP_PER_S
    while True:
        async with asyncio.TaskGroup() as group:
            sender = group.create_task(_send_steadily(jobs, per_s, group))
            await asyncio.wait([sender], timeout=STEP_S)
            sender.cancel()
        lost = len(jobs.traffic.rejection_times_s)
        log_progress(f"{per_s:.1f} payments/s: {lost} instant timeouts")
        if lost:
            break
        per_s *= STEP_FACTOR
    if per_s == FIRST_STEP_PER_S:
        raise ScriptError("instant payments time out at the lowest step; pass a lower --rate")
    jobs.traffic.rejection_times_s.clear()
    return per_s / STEP_FACTOR


async def _send_steadily(jobs: BankJobs, per_s: float, group: asyncio.TaskGroup) -> None:
    started_s = time.monotonic()
    for number in count():
        await asyncio.sleep(started_s + number / per_s - time.monotonic())  # paces the load
        group.create_task(jobs.traffic.pay(number % 2 == 0, number % INSTANT_EVERY == 0))
