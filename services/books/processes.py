"""The life of the books' two processes: one answers, the other follows blocks at low priority and is the only writer.

They meet in the database alone, so either may be killed at any moment. The answering one starts the follower, starts it again when it
has ended, and takes it along at the end. Not here: what either does.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from tallystick.common.background_tasks import in_background
from tallystick.server.process.log_setup import LOG, configure_logging
from tallystick.server.process.supervisor import NodeComponent, Supervisor, run_process
from tallystick.services.books.config import BooksConfig, database_url
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.historical_proofs.jobs import add_wish
from tallystick.services.books.historical_proofs.worker import keep_proving
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.statement_proofs import past_heights
from tallystick.services.books.time_zones import zone_of

PAUSE_S: Final = 0.5
"""Before a follower that has ended is started again; doubles up to `PAUSE_S_MAX`, and begins anew once one has lasted that long."""
PAUSE_S_MAX: Final = 30.0
END_S: Final = 5.0
"""A follower's time to end before it is killed; what it had begun is then undone by the database."""
NICE: Final = 10
"""How far a follower steps back for the nodes beside it: to about a tenth of a busy core's time, never to none, as idle priority would."""

log = structlog.get_logger("books")


def open_books(config: BooksConfig, source: Path) -> Database:
    """The database that the configuration names."""
    return open_database(database_url(config, source.parent.resolve()), config.replica)


def run_books(config: BooksConfig, source: Path, follow: bool, ready: Callable[[str], None]) -> int:
    """Answer until SIGTERM, with a follower beside it unless `follow` is False. The exit code."""
    from tallystick.services.books.http_server import server_of

    configure_logging(config.name, config.log_level)

    async def build() -> Supervisor:
        database = open_books(config, source)
        server = await server_of(config, source, database)
        follower = Follower(source)
        parts = [NodeComponent("database", _nothing, database.close)]
        if follow:
            parts.append(NodeComponent("follower", follower.start, follower.stop))
        parts.append(NodeComponent("server", server.start, server.stop))
        return Supervisor(parts, _never)

    host = f"[{config.api_host}]" if ":" in config.api_host else config.api_host
    try:
        return run_process(build, partial(ready, f"https://{host}:{config.api_port}/"))
    finally:
        LOG.finish()


def run_follower(config: BooksConfig, source: Path, with_input: bool) -> int:
    """Follow blocks until SIGTERM, at low priority: nodes beside it keep their speed. `with_input`: until standard input ends."""
    from tallystick.services.books.sync.block_follower import follow

    configure_logging(config.name, config.log_level)
    os.nice(NICE)

    async def live() -> None:
        stop, loop = asyncio.Event(), asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop.set)
        if with_input:
            loop.add_reader(0, stop.set)
        database = open_books(config, source)
        proving = in_background(keep_proving(source, database), "proofs of the past")
        try:
            await follow(config, database, stop)
        finally:
            proving.cancel()
            await asyncio.wait([proving])
            await database.close()

    try:
        asyncio.run(live())
    finally:
        LOG.finish()
    return 0


def run_proving(
    config: BooksConfig,
    source: Path,
    account: bytes,
    period: str,
    progress: Callable[[int, int], None],
) -> int:
    """Make the proofs that are wished for, and those of an account over a period if one is named. Their number."""
    from tallystick.services.books.historical_proofs.replay import make_proofs
    from tallystick.wallet.transport.network_file import NetworkFile

    configure_logging(config.name, config.log_level)

    async def live() -> int:
        database, genesis = open_books(config, source), NetworkFile.load(config.network).genesis
        try:
            if account:
                zone = zone_of(config.time_zone)
                first, last = await Books(database, genesis).ask(past_heights, period, zone)
                await database.keep(add_wish, account, first, last)
            return await make_proofs(database, genesis, progress)
        finally:
            await database.close()

    try:
        return asyncio.run(live())
    finally:
        LOG.finish()


def run_rebuild(config: BooksConfig, source: Path, progress: Callable[[int, int], None]) -> float:
    """Make the tables anew. `progress` is told the height that they have come to, and the one to reach. The seconds it took."""
    from tallystick.services.books.rebuild import rebuild
    from tallystick.wallet.transport.network_file import NetworkFile

    configure_logging(config.name, config.log_level)

    async def live() -> None:
        database = open_books(config, source)
        try:
            await rebuild(database, NetworkFile.load(config.network).genesis, progress)
        finally:
            await database.close()

    began = time.monotonic()
    try:
        asyncio.run(live())
    finally:
        LOG.finish()
    return time.monotonic() - began


class Follower:
    """The following process, kept alive."""

    def __init__(self, source: Path) -> None:
        self._source = source
        self._keeping: asyncio.Task[None] | None = None
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        self._keeping = in_background(self._keep(), "follower")

    async def stop(self) -> None:
        """Ask it to end, and end it."""
        if self._keeping is not None:
            self._keeping.cancel()
            await asyncio.wait([self._keeping])
        process = self._process
        if process is None or process.returncode is not None:
            return
        with suppress(ProcessLookupError):
            process.terminate()
        try:
            async with asyncio.timeout(END_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()

    async def _keep(self) -> None:
        pause_s = PAUSE_S
        while True:
            began = time.monotonic()
            # Its standard input ends with this process, however that ends, and it with it.
            self._process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "tallystick", "books", "follow", "--with-input",
                "--config", str(self._source),
                stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL,
            )  # fmt: skip
            code = await self._process.wait()
            lasted_s = time.monotonic() - began
            pause_s = PAUSE_S if lasted_s > PAUSE_S_MAX else min(PAUSE_S_MAX, 2 * pause_s)
            log.warning("the follower has ended", code=code, again_in_s=pause_s)
            await asyncio.sleep(pause_s)


async def _nothing() -> None:
    """The database opens with its first use."""


async def _never() -> str:
    """The books do not halt: they have no vote to keep safe."""
    await asyncio.Event().wait()
    return ""
