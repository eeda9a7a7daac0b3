"""The queue of historical proof jobs, and the loop that starts their replay.

The jobs can be slow, so they run in a low-priority subprocess. The queue is in the database, so a
job is retried after a crash.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import structlog
from sqlalchemy import ColumnElement, Connection, Row, delete, insert, select, update

from tallystick.common.child_processes import tallystick_command
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.blocks.block_ranges import is_following_feed
from tallystick.services.database.tables.permanent import PROOF_JOBS
from tallystick.services.sql.connections import Database

OPEN_MAX: Final = 100
"""Maximum number of pending jobs. A single replay completes all of them."""

NOT_ON_FEED_MESSAGE: Final = (
    "these books follow one bank's feed, so they cannot replay the ledger to prove a past period. "
    "If statement proofs were enabled before the period began, try again 12 hours after its end. "
    "Otherwise, only later periods can be proven"
)

POLL_INTERVAL_S: Final = 3.0
"""Polling interval for pending jobs."""
RETRY_S: Final = 60.0
"""Retry delay after the subprocess fails."""

log = structlog.get_logger("tallystick.books")


@dataclass(frozen=True, slots=True)
class ProofJob:
    """A job to generate an account's proofs for a range of blocks."""

    account: bytes
    first: int
    last: int
    reached: int = 0
    error_message: str = ""

    @property
    def is_open(self) -> bool:
        """Whether the job is still pending: neither complete nor failed."""
        return self.reached < self.last and not self.error_message


def add_proof_job(connection: Connection, account: bytes, first: int, last: int) -> ProofJob:
    """Queue a proof job, or return the existing job for the same account and range.

    A failed job is returned with its error and deleted, so the next call retries it. Raises
    `Refused(QUOTA_SPENT)` if too many jobs are pending.
    """
    existing_job = find_proof_job(connection, account, first, last)
    if existing_job is not None:
        if existing_job.error_message:
            # Report a failed job once, and remove it so that the next request retries.
            connection.execute(delete(PROOF_JOBS).where(*_job_conditions(existing_job)))
        return existing_job
    if is_following_feed(connection):
        return ProofJob(account, first, last, error_message=NOT_ON_FEED_MESSAGE)
    if len(list_pending_proof_jobs(connection)) >= OPEN_MAX:
        raise Refused(
            RejectReason.QUOTA_SPENT,
            f"Proofs for {OPEN_MAX} statements are already being generated. Try again later.",
        )
    connection.execute(
        insert(PROOF_JOBS).values(account=account, first=first, last=last, reached=0)
    )
    return ProofJob(account, first, last)


def find_proof_job(
    connection: Connection, account: bytes, first: int, last: int
) -> ProofJob | None:
    """Return the proof job for this account and block range, or None if there is none."""
    row = connection.execute(
        select(PROOF_JOBS).where(*_job_conditions(ProofJob(account, first, last)))
    ).one_or_none()
    return None if row is None else _job_from_row(row)


def list_pending_proof_jobs(connection: Connection) -> list[ProofJob]:
    rows = connection.execute(
        select(PROOF_JOBS).where(
            PROOF_JOBS.c.reached < PROOF_JOBS.c.last, PROOF_JOBS.c.why.is_(None)
        )
    )
    return [_job_from_row(row) for row in rows]


def record_job_progress(connection: Connection, jobs: list[ProofJob], height: int) -> None:
    """Record the height that the replay has reached for these jobs."""
    for job in jobs:
        reached_height = min(height, job.last)
        connection.execute(
            update(PROOF_JOBS).where(*_job_conditions(job)).values(reached=reached_height)
        )


def fail_proof_jobs(connection: Connection, jobs: list[ProofJob], message: str) -> None:
    """Mark these jobs as failed, with an error message."""
    for job in jobs:
        connection.execute(
            update(PROOF_JOBS).where(*_job_conditions(job)).values(why=message[:512])
        )


def _job_conditions(job: ProofJob) -> tuple[ColumnElement[bool], ...]:
    columns = PROOF_JOBS.c
    return columns.account == job.account, columns.first == job.first, columns.last == job.last


def _job_from_row(row: Row[Any]) -> ProofJob:
    return ProofJob(row.account, row.first, row.last, row.reached, row.why or "")


async def run_proof_jobs(source: Path, database: Database) -> None:
    """Run `tallystick books prove` whenever jobs are pending. Cancellation terminates the
    subprocess.
    """
    while True:
        pause_s = POLL_INTERVAL_S
        try:
            if await database.read(list_pending_proof_jobs):
                exit_code = await _run_prover_process(source)
                if exit_code:
                    log.warning("historical proof generation failed", code=exit_code)
                    pause_s = RETRY_S
        except OperationalError as error:
            log.warning("could not read the pending proof jobs", why=str(error))
        await asyncio.sleep(pause_s)


async def _run_prover_process(source: Path) -> int:
    process = await asyncio.create_subprocess_exec(
        *tallystick_command("books", "prove", "--config", str(source)),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
    )
    try:
        return await process.wait()
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()
            await process.wait()
