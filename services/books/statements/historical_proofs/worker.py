"""Generates account proofs for past block heights in a low-priority subprocess, because the jobs
can be slow.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from tallystick.common.child_processes import tallystick_command
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.statements.historical_proofs.jobs import list_pending_proof_jobs
from tallystick.services.db.connections import Database

POLL_INTERVAL_S: Final = 3.0
"""Polling interval for pending jobs."""
RETRY_S: Final = 60.0
"""Retry delay after the subprocess fails."""

log = structlog.get_logger("tallystick.books")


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
