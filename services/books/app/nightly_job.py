"""The nightly job on personal data: scrub and compare the keys, purge, and erase expired people.

One instance of the books service starts it as a command, so that it delays no page.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, tzinfo
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.background_pace import BackgroundPace
from tallystick.common.child_processes import tallystick_command
from tallystick.common.errors import OperationalError
from tallystick.services.books.backup.key_reconciliation import (
    JOB_ALERT,
    check_key_consistency,
    set_alert,
)
from tallystick.services.books.people import purge
from tallystick.services.books.people.retention import RetentionResult, RetentionRun
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.job_state import JobState, lock_jobs
from tallystick.services.personal_data.name_index import has_unindexed_names, index_names
from tallystick.services.personal_data.record_kinds import RecordKind

START_HOUR: Final = 3
"""In the network's time zone."""
POLL_S: Final = 600.0
STEP_MINUTES: Final = 120
"""Default time after which the purge or the erasures stop until the next night."""
_FAILED: Final = "The nightly job failed. Run `tallystick personal-data maintain` to see why."
_LAST_NIGHT: Final = JobState("last night", str)

_log = structlog.get_logger("tallystick.books")


async def run_nightly_job(
    books: Books,
    kinds: Sequence[RecordKind],
    retention: RetentionRun | None,
    now_ms: int,
    minutes: float = STEP_MINUTES,
) -> RetentionResult:
    """Do one night's work. Raises `OperationalError` if a step fails or the keys do not match."""
    scrub_error = None
    try:
        await purge.scrub_keys(books)
    except OperationalError as error:  # the other steps do not depend on it
        scrub_error = error
    if problems := await check_key_consistency(books, pace=BackgroundPace()):
        raise OperationalError(problems[0])
    if await books.database.read(purge.is_purge_due, now_ms):
        await purge.rotate_search_secret(books, kinds, start_timer(minutes))
    result = RetentionResult() if retention is None else await retention.run(start_timer(minutes))
    if scrub_error is not None:
        raise scrub_error
    await books.database.write_durably(set_alert, JOB_ALERT, None)
    return result


def start_timer(minutes: float) -> Callable[[], bool]:
    """Return a function that tells whether this time has passed."""
    deadline_s = time.monotonic() + 60 * minutes
    return lambda: time.monotonic() >= deadline_s


async def run_scheduler(books: Books, config: Path, zone: tzinfo) -> None:
    """Index an earlier release's names, and start the job each night, until cancelled."""
    while True:
        try:
            if await asyncio.to_thread(has_unindexed_names, books.keys):
                await index_names(books.keys)
            await asyncio.sleep(POLL_S)
            await start_if_due(books, config, datetime.now(zone))
        except (OperationalError, OSError) as error:
            _log.warning("cannot maintain the personal data", why=str(error))
            await asyncio.sleep(POLL_S)


async def start_if_due(books: Books, config: Path, now: datetime) -> None:
    """Run the job unless an instance has started it tonight, and raise an alert if it fails."""
    write = books.database.write_durably
    if now.hour != START_HOUR or not await write(_claim_night, now.date().isoformat()):
        return
    command = tallystick_command("personal-data", "maintain", "--config", str(config))
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=STDOUT)
    try:
        output, _ = await process.communicate()
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()
    _log.info("the nightly job has ended", code=process.returncode, output=output.decode())
    if process.returncode:
        await write(set_alert, JOB_ALERT, _FAILED)


def _claim_night(connection: Connection, day: str) -> bool:
    lock_jobs(connection)
    is_new = _LAST_NIGHT.read(connection) != day
    _LAST_NIGHT.write(connection, day)
    return is_new
