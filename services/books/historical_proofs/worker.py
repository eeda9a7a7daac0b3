"""Has proofs of the past made as soon as somebody wants them: by a process of its own, at the follower's low priority, since it may take long."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database import Database
from tallystick.services.books.historical_proofs.jobs import open_wishes

LOOK_S: Final = 3.0
"""Between two looks for wishes."""
AGAIN_S: Final = 60.0
"""After a process that ended badly."""

log = structlog.get_logger("tallystick.books")


async def keep_proving(source: Path, database: Database) -> None:
    """Start `tallystick books prove` whenever proofs are wished for, until this is cancelled; a process that runs then is ended."""
    while True:
        pause_s = LOOK_S
        try:
            if await database.read(open_wishes):
                code = await _prove(source)
                if code:
                    log.warning("proofs of the past were not made", code=code)
                    pause_s = AGAIN_S
        except OperationalError as error:
            log.warning("nobody knows which proofs are wished for", why=str(error))
        await asyncio.sleep(pause_s)


async def _prove(source: Path) -> int:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tallystick", "books", "prove", "--config", str(source),
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    try:
        return await process.wait()
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()
            await process.wait()
