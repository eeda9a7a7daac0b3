"""Runs the benchmark's jobs on one bank. Each returns its figures by label."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial

from sqlalchemy import Connection

from benches.bank_age import commands
from benches.bank_age.banks import SERVICES, Bank
from benches.bank_age.cached_bank import run_on_stores
from benches.bank_age.pages import measure_pages
from benches.bank_age.population import AGED
from benches.bank_age.traffic import REQUESTS_MAX, Traffic, locate_gateway
from benches.ledger_age.usage import Usage
from benches.measurement import run_concurrently
from benches.runner import Result
from localnet.errors import ScriptError
from localnet.hub_messages import Order
from localnet.network import find_free_ports
from localnet.process_usage import read_cpu_s
from tallystick.common.address import HostPort
from tallystick.deploy.bank.services import BOOKS, GATEWAY
from tallystick.deploy.settings_edits import apply_edits

DATABASE = "PostgreSQL"
SAMPLE_S = 0.5
IDLE_S = 10
_UNDO_MIGRATIONS = (
    "ALTER TABLE iso_messages ALTER number TYPE integer",
    "ALTER TABLE iso_answers ALTER message TYPE integer",
    """
    CREATE TABLE pending_indexes AS
    SELECT indexname || '_again' AS name,
        replace(indexdef, indexname, 'CONCURRENTLY ' || indexname || '_again') AS statement
    FROM pg_indexes WHERE indexname ~ '_(message|instruction)_token$'
    """,
)
"""Leaves `books migrate` the long steps of an upgrade from 0.5.0: four indexes and the numbers."""


@dataclass(slots=True)
class BankJobs:
    """The aged bank with its running services."""

    bank: Bank
    traffic: Traffic
    database_pid: int | None
    order: Order
    """An outgoing payment of the busiest customer."""
    payment_count: int
    errors: list[str]
    """Why commands failed. The run continues, and fails at its end."""
    peak_per_s: float = 0.0

    def read_usage(self, services: Iterable[str] = SERVICES) -> dict[str, Usage]:
        """Return each process's usage so far. PostgreSQL's memory is set by its configuration."""
        usage = {name: self.bank.read_usage(name) for name in services}
        if self.database_pid is not None:
            usage[DATABASE] = Usage(0, read_cpu_s(self.database_pid))
        return usage

    async def observe(self, work: Awaitable[object], units: float = 1) -> Result:
        """Return each process's peak memory during some work, and its CPU time per unit."""
        task, samples = asyncio.ensure_future(work), [self.read_usage()]
        while not task.done():
            await asyncio.wait([task], timeout=SAMPLE_S)
            samples.append(self.read_usage())
        task.result()
        return {
            name: {
                "memory_mb": max(sample[name].memory_mb for sample in samples),
                "cpu_ms": round(1_000 * (samples[-1][name].cpu_s - first.cpu_s) / units, 2),
            }
            for name, first in samples[0].items()
        }

    async def measure_payments(self) -> Result:
        async def pay(total: int) -> None:
            started_s = time.monotonic()
            await run_concurrently(
                lambda _, number: self.traffic.pay(number % 2 == 0), total, REQUESTS_MAX
            )
            self.peak_per_s = total / (time.monotonic() - started_s)
            await asyncio.to_thread(self.bank.wait_until_current)

        await pay(1 + self.payment_count // 5)  # warm-up
        figures = await self.observe(pay(self.payment_count), self.payment_count)
        total_ms = round(sum(usage["cpu_ms"] for usage in figures.values()), 2)
        return figures | {"total": {"cpu_ms": total_ms, "per_s": round(self.peak_per_s)}}

    async def measure_idle_second(self) -> Result:
        return await self.observe(asyncio.sleep(IDLE_S), IDLE_S)

    async def measure_statement(self) -> Result:
        return await self.observe(self.traffic.request_statement())

    async def measure_pages(self, are_downloads: bool = False) -> Result:
        def read_total_s() -> float:
            return sum(usage.cpu_s for usage in self.read_usage([BOOKS]).values())

        arguments = self.bank, self.order, read_total_s, are_downloads
        return await asyncio.to_thread(measure_pages, *arguments)

    async def measure_commands(self, are_scans: bool = False) -> Result:
        bank = self.bank
        lines = commands.list_scans(bank) if are_scans else commands.list_lookups(bank, self.order)
        return {
            name: await self.run(bank.run, *name.split(), *arguments.split())
            for name, arguments in lines.items()
        }

    async def run(self, command: Callable[..., Usage], *arguments: object) -> Result:
        """Return a command's memory, its duration, and its CPU time with that of the servers."""
        before, started_s = self.read_usage([BOOKS]), time.monotonic()
        try:
            usage = await asyncio.to_thread(command, *arguments)
        except ScriptError as error:
            self.errors.append(str(error))
            return {}
        after = self.read_usage([BOOKS])
        cpu_s = usage.cpu_s + sum(after[name].cpu_s - before[name].cpu_s for name in after)
        seconds = round(time.monotonic() - started_s, 1)
        return {"memory_mb": usage.memory_mb, "cpu_s": round(cpu_s, 1), "seconds": seconds}

    async def run_beside_payments(
        self, command: Callable[..., Usage], *arguments: object
    ) -> Result:
        """Like `run`, and add the duration of the slowest payment in that time."""
        task, slowest_s = asyncio.create_task(self.run(command, *arguments)), 0.0
        while not task.done():
            started_s = time.monotonic()
            await asyncio.gather(self.traffic.pay(True), self.traffic.pay(False))
            slowest_s = max(slowest_s, time.monotonic() - started_s)
            await asyncio.wait([task], timeout=1)
        return task.result() | {"slowest_payment_s": round(slowest_s, 1)}

    async def measure_imports(self) -> Result:
        return {
            "1,000 customers": await self.run_beside_payments(commands.import_customers, self.bank),
            "sanctions list": await self.run_beside_payments(commands.import_list, self.bank),
        }

    async def measure_erasure(self) -> Result:
        order = await self.traffic.pay(True)
        return {"one person": await self.run(commands.erase, self.bank, order.creditor.iban)}

    async def measure_migration(self) -> Result:
        def undo(connection: Connection) -> None:
            for statement in _UNDO_MIGRATIONS:
                connection.exec_driver_sql(statement)

        def drop_copies(connection: Connection) -> None:
            query = "SELECT indexname FROM pg_indexes WHERE indexname ~ '_again$'"
            for name in connection.exec_driver_sql(query).scalars().all():
                connection.exec_driver_sql(f"DROP INDEX {name}")

        await asyncio.to_thread(
            run_on_stores, self.bank, lambda books: books.database.write_durably(undo)
        )
        figures = await self.run_beside_payments(
            self.bank.run, "books", "migrate", commands.BOOKS_CONFIG
        )
        await asyncio.to_thread(
            run_on_stores, self.bank, lambda books: books.database.write_durably(drop_copies)
        )
        return {"books migrate": figures}

    async def measure_failover(self) -> Result:
        """Kill all services beside a second instance, and time a payment. Then switch back.

        The peer knows only the first instance, so its payments wait until that has restarted.
        """
        standby = _configure_standby(self.bank)
        self.traffic.gateways[AGED][1:] = [locate_gateway(standby)]
        await asyncio.to_thread(standby.start)
        started_s = time.monotonic()
        await asyncio.to_thread(self.bank.kill)
        await self.traffic.pay(True)
        seconds = round(time.monotonic() - started_s, 1)
        await asyncio.to_thread(self.bank.start)
        await asyncio.to_thread(standby.stop)
        await self.traffic.pay(False)
        return {"next payment": {"seconds": seconds}}

    async def measure_backup(self) -> Result:
        """Back up, check and restore the bank. Its services stay stopped."""
        figures = {"bank backup": await self.run_beside_payments(commands.back_up, self.bank)}
        figures["bank check"] = await self.run(self.bank.run, "bank", "check")
        await asyncio.to_thread(self.bank.stop)
        usage = await asyncio.to_thread(commands.restore, self.bank)
        return figures | {"books restore": usage._asdict()}


def _configure_standby(bank: Bank) -> Bank:
    first_port, services = find_free_ports(len(SERVICES), bank.get_port(BOOKS) + 100), {}
    for port, name in enumerate(SERVICES, first_port):
        service, address = bank.services[name], HostPort("127.0.0.1", port)
        edits: dict[str, object] = {"api_port": port} if name == BOOKS else {"listen": str(address)}
        if name == GATEWAY:
            edits["folder"] = "standby-messages"
        config = service.config.with_stem("standby")
        config.write_text(apply_edits(service.config.read_text(), edits))
        services[name] = replace(service, config=config, listen=address)
    return Bank(bank.party, services, "-standby")


JOBS: dict[str, Callable[[BankJobs], Awaitable[Result]]] = {
    "payments": BankJobs.measure_payments,
    "idle": BankJobs.measure_idle_second,
    "pages": BankJobs.measure_pages,
    "statement": BankJobs.measure_statement,
    "migration": BankJobs.measure_migration,
    "failover": BankJobs.measure_failover,
    "erasure": BankJobs.measure_erasure,
    "downloads": partial(BankJobs.measure_pages, are_downloads=True),
    "lookups": BankJobs.measure_commands,
    "scans": partial(BankJobs.measure_commands, are_scans=True),
    "imports": BankJobs.measure_imports,
    "backup": BankJobs.measure_backup,
}
"""In the order in which they run."""
POSTGRES_JOBS = "migration", "failover"
