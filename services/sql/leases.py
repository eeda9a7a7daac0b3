"""Leases that select one of a service's instances to run a job, while the others stand by.

A lease only saves work. A holder that was frozen runs briefly before it learns of its successor, so
safety must come from the ledger, unique keys, row locks, compare-and-set or `Lease.check_held`.
Expiry is decided by the database's clock. The table holds nothing durable and is created on first
use.
"""

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from secrets import token_hex
from typing import Final, TypeVar

import structlog
from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Integer,
    MetaData,
    String,
    Table,
    delete,
    exists,
    func,
    inspect,
    select,
    text,
    update,
)

from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.sql.changes import Topic, announce
from tallystick.services.sql.connections import Database

T = TypeVar("T")

POLL_S: Final = 0.5
"""Interval at which a standby tries to take the lease, and a holder checks an expired one."""
EXPIRED_POLL_S: Final = 0.1
"""A standby's interval while a lease has expired, but its holder's transaction still locks it."""
RENEWALS: Final = 5
"""Renewals per duration. A holder keeps the lease through a stall of four fifths of that time."""
GRACE_POLLS: Final = 2
"""Polls for which a holder may still renew an expired lease. A poll that a blocked event loop has
delayed does not count, so that a busy holder keeps the job while no other instance has taken it.
"""
YIELD_S: Final = 15.0
"""How long an instance still counts as impaired after it has lost the lease for that reason. Some
faults show only while the job runs.
"""
ABANDONED_S: Final = 15
"""Time after its expiry from which a lease that was never released counts as abandoned. On SQLite,
a renewal can wait 10 seconds for the single writer.
"""

LEASES: Final = Table(
    "service_leases",
    MetaData(),
    Column("name", String(128), primary_key=True),
    Column("holder", String(32), nullable=False),
    Column("expires_ms", BigInteger, nullable=False),
    Column("impairment", Integer, nullable=False),
    info={"owner": "sql"},
)

_INSERT: Final = text(
    "INSERT INTO service_leases VALUES (:name, :holder, :expires_ms, :impairment) "
    "ON CONFLICT DO NOTHING"
)
_CLOCK_QUERY: Final = text("SELECT CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)")
_CREATION_LOCK: Final = int.from_bytes(b"leases")

log = structlog.get_logger("tallystick.leases")


class LeaseLost(OperationalError):
    """Another instance has taken the lease."""


def read_clock_ms(connection: Connection) -> int:
    """Return the database's Unix time, on which all instances agree."""
    if connection.dialect.name == "sqlite":
        return unix_ms()
    return int(connection.execute(_CLOCK_QUERY).scalar_one())


def create_lease_table(connection: Connection) -> None:
    """Create the table if it is missing. Several processes may call this concurrently."""
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(_CREATION_LOCK)))
    LEASES.create(connection, checkfirst=True)


def is_any_lease_in_use(connection: Connection) -> bool:
    """Return whether a process holds a lease, or may be about to renew one."""
    if not inspect(connection).has_table(LEASES.name):
        return False
    is_in_use = LEASES.c.expires_ms > read_clock_ms(connection) - ABANDONED_S * 1_000
    return bool(connection.scalar(select(exists().where(is_in_use))))


class Lease:
    """One process's claim to a named job.

    SQLite serves one instance. A new process therefore takes the lease at once, and keeps it until
    another process takes it, however long a renewal waits for the single writer.

    `measure_impairment` returns 0 or False for a healthy process. An impaired holder keeps working,
    but any standby with a lower value takes over.
    """

    def __init__(
        self,
        database: Database,
        name: str,
        duration_s: float = 2.5,
        measure_impairment: Callable[[], int] = int,
    ) -> None:
        self._measure_impairment = measure_impairment
        self._impairment_as_holder = 0
        self._yields_until_s = -math.inf
        self._database = database
        self._name = name
        self._duration_s = duration_s
        self._holder = token_hex(16)
        self._is_ours = (LEASES.c.name == name) & (LEASES.c.holder == self._holder)
        self._update = update(LEASES).where(self._is_ours)
        ours = select(LEASES.c.name).where(self._is_ours)
        self._fence = ours.with_for_update(read=True, key_share=True)
        self._expiry = select(LEASES.c.expires_ms).where(LEASES.c.name == name)
        self._is_first_attempt = True
        self._held_until_s = -math.inf
        self._remaining_s = math.inf
        """How long another process's lease had left at the last attempt."""
        self.is_failing = False
        """Whether the database failed the last attempt to take or renew the lease."""

    @property
    def is_held(self) -> bool:
        """Whether this process holds the lease, as far as it knows."""
        return time.monotonic() < self._held_until_s

    def check_held(self, connection: Connection) -> None:
        """Fence a write: raise `LeaseLost`, or prevent a takeover until the transaction ends.

        The lock that this takes does not delay renewals or the holder's other transactions.
        """
        if connection.scalar(self._fence) is None:
            raise LeaseLost(f"another instance has taken over the job `{self._name}`")

    async def run_while_held(self, work: Callable[[], Coroutine[object, object, T]]) -> T:
        """Run `work()` whenever this process holds the lease, and return its result if it ends.

        `work` is cancelled if the lease is lost or cannot be renewed in time, and is called again
        when the lease is regained. Its exceptions propagate, except for `LeaseLost`. The lease is
        released on exit.
        """
        releases = self._database.watch(Topic.LEASE)
        try:
            while True:
                if await self.try_acquire():
                    log.info("acquired the lease", lease=self._name)
                    task = asyncio.create_task(work())
                    if await self._hold_until_done(task):
                        with suppress(LeaseLost):
                            return task.result()
                    log.warning("lost the lease; standing by", lease=self._name)
                    await asyncio.sleep(POLL_S)
                else:
                    await releases.wait(min(POLL_S, max(EXPIRED_POLL_S, self._remaining_s)))
        finally:
            await self.release()

    async def try_acquire(self) -> bool:
        """Take or renew the lease, and return `is_held`. A database failure changes nothing."""
        started_s, self._remaining_s = time.monotonic(), math.inf
        impairment = int(self._measure_impairment())
        if self.is_held:
            self._impairment_as_holder, self._yields_until_s = impairment, started_s + YIELD_S
        if started_s < self._yields_until_s:
            impairment = max(impairment, self._impairment_as_holder)
        try:
            duration_s = await self._database.write_lease(
                partial(self._claim, impairment=impairment)
            )
            self._held_until_s = started_s + duration_s if duration_s else -math.inf
            self._is_first_attempt = self.is_failing = False
        except OperationalError as error:
            if not self.is_failing:
                log.warning("cannot write the lease", lease=self._name, why=str(error))
            self.is_failing = True
        return self.is_held

    async def release(self) -> None:
        """Let a standby take over now. If the database is unavailable, the lease expires."""
        self._held_until_s = -math.inf
        if not self._is_first_attempt:
            with suppress(OperationalError, TimeoutError):
                async with asyncio.timeout(self._duration_s):
                    await self._database.write_lease(self._expire)

    def _expire(self, connection: Connection) -> None:
        if connection.execute(self._update, {"expires_ms": 0}).rowcount:
            announce(connection, Topic.LEASE)

    def _claim(self, connection: Connection, impairment: int = 0) -> float:
        """Return for how many seconds the lease is now held: 0 if another process has it."""
        is_sqlite = connection.dialect.name == "sqlite"
        if self._is_first_attempt:
            create_lease_table(connection)
        now_ms = read_clock_ms(connection)
        values = {"expires_ms": now_ms + int(self._duration_s * 1000), "impairment": impairment}
        if not connection.execute(self._update, values).rowcount:
            if self._held_until_s > -math.inf:
                return 0.0  # Another process has run the job meanwhile, so ours must restart.
            expired = select(LEASES.c.name).where(LEASES.c.name == self._name)
            if not (is_sqlite and self._is_first_attempt):
                is_over = LEASES.c.expires_ms <= now_ms
                expired = expired.where(is_over | (LEASES.c.impairment > impairment))
            expired = expired.with_for_update(skip_locked=True)
            connection.execute(delete(LEASES).where(LEASES.c.name.in_(expired)))
            row = {"name": self._name, "holder": self._holder, **values}
            if not connection.execute(_INSERT, row).rowcount:
                self._remaining_s = ((connection.scalar(self._expiry) or 0) - now_ms) / 1000
                return 0.0
        return math.inf if is_sqlite else self._duration_s

    async def _hold_until_done(self, task: asyncio.Task[T]) -> bool:
        """Renew the lease until `task` ends and return True, or cancel `task` and return False."""
        renewer = asyncio.create_task(self._renew_until_lost())
        late_polls = 0
        try:
            while not task.done() and not renewer.done() and late_polls <= GRACE_POLLS:
                wait_s = max(POLL_S, min(self._duration_s, self._held_until_s - time.monotonic()))
                overdue_s = time.monotonic() + wait_s + POLL_S
                await asyncio.wait(
                    (task, renewer), timeout=wait_s, return_when=asyncio.FIRST_COMPLETED
                )
                late_polls = 0 if self.is_held else late_polls + (time.monotonic() < overdue_s)
            if renewer.done():
                renewer.result()
            return task.done()
        finally:
            renewer.cancel()
            self._held_until_s = -math.inf
            await cancel_and_wait(task)
            await cancel_and_wait(renewer)

    async def _renew_until_lost(self) -> None:
        while self._held_until_s > -math.inf:
            is_unlimited = self._held_until_s == math.inf
            await asyncio.sleep(self._duration_s / (2 if is_unlimited else RENEWALS))
            await self.try_acquire()


def delete_leases(connection: Connection) -> None:
    """Delete a restored backup's leases, which a migration would take for running services."""
    if inspect(connection).has_table(LEASES.name):
        connection.execute(delete(LEASES))
