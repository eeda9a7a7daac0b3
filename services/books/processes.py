"""Entry points for the books service's two processes: the HTTP server and the block follower.

The follower runs at low priority and is the only writer of ledger data. The processes communicate
only through the database, so either can be killed at any time. The server starts the follower,
restarts it if it exits, and stops it on shutdown.
"""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from tallystick.common.address import HostPort
from tallystick.common.background_tasks import in_background
from tallystick.common.child_processes import tallystick_command
from tallystick.server.process.log_setup import LOG, configure_logging
from tallystick.server.process.supervisor import (
    Component,
    Supervisor,
    no_op,
    run_process,
    run_service,
)
from tallystick.services.books.config import BooksConfig, database_url
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.historical_proofs.jobs import add_proof_job
from tallystick.services.books.historical_proofs.worker import run_proof_jobs
from tallystick.services.books.payment_messages import MessageSource
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.statement_proofs import past_heights
from tallystick.services.books.time_zones import zone_of

PAUSE_S: Final = 0.5
"""Initial delay before restarting the follower.

It doubles up to `PAUSE_S_MAX`, and resets once a follower has run for that long.
"""
PAUSE_S_MAX: Final = 30.0
END_S: Final = 5.0
"""Time that the follower gets to exit before it is killed. The database rolls back unfinished
work.
"""
NICE: Final = 10
"""The follower's niceness. It gets about a tenth of a busy core; idle priority could starve it."""

log = structlog.get_logger("books")


def open_books(config: BooksConfig, source: Path) -> Database:
    """Open the database specified in the configuration."""
    return open_database(database_url(config, source.parent.resolve()), config.replica)


def run_books(
    config: BooksConfig,
    source: Path,
    follow: bool,
    ready: Callable[[str], None],
    messages: MessageSource | None = None,
) -> int:
    """Run the server until SIGTERM and return the exit code. Also run a follower if `follow` is
    true.
    """
    from tallystick.services.books.http_server import build_books_server

    configure_logging(config.name, config.log_level)

    async def build() -> Supervisor:
        database = open_books(config, source)
        server = await build_books_server(config, source, database, messages)
        follower = FollowerProcess(source)
        parts = [Component("database", no_op, database.close)]
        if follow:
            parts.append(Component("follower", follower.start, follower.stop))
        parts.append(Component("server", server.start, server.stop))
        return Supervisor(parts)

    address = HostPort(config.api_host, config.api_port)
    try:
        return run_process(build, partial(ready, f"https://{address}/"))
    finally:
        LOG.finish()


def run_follower(config: BooksConfig, source: Path, with_input: bool) -> int:
    """Index new blocks until SIGTERM, at low priority so that nodes on the same machine are not
    slowed.

    If `with_input` is true, also stop when standard input is closed.
    """
    from tallystick.services.books.sync.block_follower import follow

    os.nice(NICE)

    async def live(stop: asyncio.Event) -> None:
        if with_input:
            asyncio.get_running_loop().add_reader(0, stop.set)
        database = open_books(config, source)
        proving = in_background(run_proof_jobs(source, database), "proofs of the past")
        try:
            await follow(config, database, stop)
        finally:
            proving.cancel()
            await asyncio.wait([proving])
            await database.close()

    return run_service(config.name, config.log_level, lambda: Supervisor().run_task(live, END_S))


def run_proving(
    config: BooksConfig,
    source: Path,
    account: bytes,
    period: str,
    progress: Callable[[int, int], None],
) -> int:
    """Generate all pending historical proofs and return how many were made.

    If `account` is given, first queue a job for that account and `period`.
    """
    from tallystick.services.books.historical_proofs.replay import make_proofs
    from tallystick.services.books.sharding.node_history import open_history
    from tallystick.wallet.transport.network_file import NetworkFile

    configure_logging(config.name, config.log_level)

    async def live() -> int:
        database, genesis = open_books(config, source), NetworkFile.load(config.network).genesis
        try:
            if account:
                zone = zone_of(config.time_zone)
                first, last = await Books(database, genesis).ask(
                    past_heights, period, zone, account
                )
                await database.keep(add_proof_job, account, first, last)
            if not config.banks:
                return await make_proofs(database, genesis, progress)
            async with open_history(config) as nodes:
                return await make_proofs(database, genesis, progress, nodes)
        finally:
            await database.close()

    try:
        return asyncio.run(live())
    finally:
        LOG.finish()


def run_rebuild(config: BooksConfig, source: Path, progress: Callable[[int, int], None]) -> float:
    """Rebuild the ledger-derived tables for the configured banks, and return the elapsed seconds.

    `progress` is called with the height reached and the target height.
    """
    from tallystick.services.books.shard import configured_shard
    from tallystick.services.books.sharding.node_history import open_history
    from tallystick.services.books.sharding.resharding import rebuild_as
    from tallystick.wallet.transport.network_file import NetworkFile

    configure_logging(config.name, config.log_level)

    async def live() -> None:
        database = open_books(config, source)
        try:
            genesis = NetworkFile.load(config.network).genesis
            shard = configured_shard(config.banks, genesis)
            await rebuild_as(database, genesis, shard, partial(open_history, config), progress)
        finally:
            await database.close()

    began = time.monotonic()
    try:
        asyncio.run(live())
    finally:
        LOG.finish()
    return time.monotonic() - began


class FollowerProcess:
    """Runs the follower subprocess and restarts it when it exits."""

    def __init__(self, source: Path) -> None:
        self._source = source
        self._keeping: asyncio.Task[None] | None = None
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        self._keeping = in_background(self._keep(), "follower")

    async def stop(self) -> None:
        """Terminate the follower, and kill it if it does not exit in time."""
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
            # The follower exits when its standard input closes, so it never outlives this process.
            self._process = await asyncio.create_subprocess_exec(
                *tallystick_command(
                    "books", "follow", "--with-input", "--config", str(self._source)
                ),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.DEVNULL,
            )
            code = await self._process.wait()
            lasted_s = time.monotonic() - began
            pause_s = PAUSE_S if lasted_s > PAUSE_S_MAX else min(PAUSE_S_MAX, 2 * pause_s)
            log.warning("the follower exited and will be restarted", code=code, again_in_s=pause_s)
            await asyncio.sleep(pause_s)
