"""Runs the benchmark's jobs on one bank. Each returns its figures by label."""

import asyncio
import time
import traceback
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from datetime import date
from functools import partial

from sqlalchemy import Connection

from benches.bank_age import commands
from benches.bank_age.banks import SERVICES, Bank
from benches.bank_age.pages import PageVisits
from benches.bank_age.population import AGED
from benches.bank_age.stores import (
    POSTGRES,
    SQLITE,
    create_postgres,
    measure_stored_bytes,
    read_wal_bytes,
    run_on_stores,
    run_postgres,
)
from benches.bank_age.traffic import REQUESTS_MAX, Traffic, locate_gateway
from benches.ledger_age.usage import Usage
from benches.measurement import run_concurrently
from benches.runner import Result
from localnet.errors import ScriptError
from localnet.hub_messages import Order
from localnet.network import COMMAND_TIMEOUT_S, find_free_ports
from localnet.process_usage import read_cpu_s
from localnet.waiting import wait_until_async
from tallystick.common.address import HostPort
from tallystick.deploy.bank.services import BOOKS, FRAUD, GATEWAY
from tallystick.deploy.settings_edits import apply_edits
from tallystick.services.database.read_snapshot import Books

DATABASE = "PostgreSQL"
SAMPLE_S = 2.0
IDLE_S = 10
_UNDO_MIGRATIONS = (
    "ALTER TABLE iso_messages ALTER number TYPE integer",
    "ALTER TABLE iso_answers ALTER message TYPE integer",
)
"""Leaves `books migrate` the step that runs beside payments: widening the message numbers."""


@dataclass(slots=True)
class BankJobs:
    """The aged bank with its running services."""

    bank: Bank
    traffic: Traffic
    database_pids: list[int]
    order: Order
    """An outgoing payment of the busiest customer."""
    day: date
    """The date of the past payments."""
    payment_count: int = 0
    import_count: int = 0
    has_past_payments: bool = False

    def read_usage(self, services: Iterable[str] = SERVICES) -> dict[str, Usage]:
        """Return each process's usage so far. PostgreSQL's memory is set by its configuration."""
        usage = {name: self.bank.read_usage(name) for name in services}
        if self.database_pids:
            usage[DATABASE] = Usage(0, self.read_database_cpu_s())
        return usage

    def read_database_cpu_s(self) -> float:
        return sum(map(read_cpu_s, self.database_pids))

    async def read_wal_bytes(self) -> int:
        return await asyncio.to_thread(read_wal_bytes, self.bank.network)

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
        per_s = 0.0

        async def pay(total: int) -> None:
            nonlocal per_s
            started_s = time.monotonic()
            await run_concurrently(
                lambda _, number: self.traffic.pay(number % 2 == 0), total, REQUESTS_MAX
            )
            per_s = total / (time.monotonic() - started_s)
            await asyncio.to_thread(self.bank.wait_until_current)

        await pay(1 + self.payment_count // 5)  # warm-up
        measure_bytes = partial(measure_stored_bytes, self.bank.layout.books_config)
        before_bytes = await asyncio.to_thread(measure_bytes)
        figures = await self.observe(pay(self.payment_count), self.payment_count)
        added_bytes = await asyncio.to_thread(measure_bytes) - before_bytes
        figures["total"] = {
            "cpu_ms": round(sum(usage["cpu_ms"] for usage in figures.values()), 2),
            "per_s": round(per_s),
            "bytes_each": added_bytes // self.payment_count,
        }
        return figures

    async def measure_idle_second(self) -> Result:
        return await self.observe(asyncio.sleep(IDLE_S), IDLE_S)

    async def measure_statement(self) -> Result:
        return await self.observe(self.traffic.request_statement(self.day))

    async def measure_pages(self) -> Result:
        self.traffic.send_stopped_payments()
        return await asyncio.to_thread(lambda: self._sign_in().measure_pages())

    async def measure_downloads(self) -> Result:
        return await asyncio.to_thread(lambda: self._sign_in().measure_downloads())

    async def measure_case_cpu_ms(self) -> float:
        return await asyncio.to_thread(lambda: self._sign_in().measure_case_cpu_ms())

    def _sign_in(self) -> PageVisits:
        return PageVisits(self.bank, self.order, self.day, self._read_server_cpu_s)

    def _read_server_cpu_s(self) -> float:
        """Return the CPU time of the books service and PostgreSQL so far."""
        books = self.bank.party.running.get(BOOKS)
        return self.read_database_cpu_s() + (books.cpu_s() if books else 0.0)

    async def measure_lookups(self) -> Result:
        return await self._run_commands(commands.list_lookups(self.bank, self.order))

    async def measure_scans(self) -> Result:
        lines = commands.list_scans(self.bank, self.day)
        if not self.has_past_payments:  # the online model has not produced a score yet
            del lines["fraud replay"]
        return await self._run_commands(lines)

    async def measure_retention(self) -> Result:
        """Review people for a minute. A counterparty who has never paid needs the full review."""
        arguments = f"--dry-run --minutes=1 {commands.BOOKS_CONFIG}"
        figures = await self._run_commands({"personal-data maintain": arguments})
        return figures | {"people": {"reviewed": commands.count_kept_identifiers(self.bank)}}

    async def measure_training(self) -> Result:
        return {"fraud train": await self.run(commands.train_model, self.bank)}

    async def measure_proofs(self) -> Result:
        usage = await asyncio.to_thread(commands.prove_history, self.bank)
        return {"books prove": usage._asdict()}

    async def measure_purge(self) -> Result:
        return await self._run_commands({"personal-data purge": commands.BOOKS_CONFIG})

    async def _run_commands(self, lines: dict[str, str]) -> Result:
        return {
            name: await self.run(self.bank.run, *name.split(), *arguments.split())
            for name, arguments in lines.items()
        }

    async def run(self, command: Callable[..., Usage], *arguments: object) -> Result:
        """Return a command's memory, its duration, and its CPU time with that of the servers."""
        before_s, started_s = self._read_server_cpu_s(), time.monotonic()
        try:
            usage = await asyncio.to_thread(command, *arguments)
        except ScriptError as error:
            return {"error": str(error)}
        cpu_s = usage.cpu_s + self._read_server_cpu_s() - before_s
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

    async def measure_import(self) -> Result:
        count = self.import_count
        figures = await self.run_beside_payments(commands.import_customers, self.bank, count)
        return {f"{count:,} customers": figures}

    async def measure_rescreening(self) -> Result:
        return await self.observe(self.rescreen())

    async def rescreen(self) -> None:
        """Import a list, and wait until every customer has been screened again."""

        def count_passes() -> int:
            return self.bank.party.running[FRAUD].log.read_text().count("directory screened")

        passes = count_passes()
        await asyncio.to_thread(commands.import_list, self.bank)
        await wait_until_async(
            lambda: count_passes() > passes,
            "the customers have not been screened",
            4 * COMMAND_TIMEOUT_S,
            interval_s=SAMPLE_S,
        )

    async def measure_erasure(self) -> Result:
        order = await self.traffic.pay(True)
        return {"one person": await self.run(commands.erase, self.bank, order.creditor.iban)}

    async def measure_migration(self) -> Result:
        config = self.bank.layout.books_config

        async def undo(books: Books) -> None:
            for statement in _UNDO_MIGRATIONS:  # two table locks could deadlock with a service
                await books.database.write(Connection.exec_driver_sql, statement)

        await asyncio.to_thread(run_on_stores, config, undo)
        figures = await self.run_beside_payments(
            self.bank.run, "books", "migrate", commands.BOOKS_CONFIG
        )
        return {"books migrate": figures}

    async def measure_failover(self) -> Result:
        """Kill all services beside a second instance, and time a payment. Then switch back.

        The peer knows only the first instance, so its payments wait until that has restarted.
        """
        standby = _configure_standby(self.bank)
        self.traffic.gateways[AGED][1:] = [locate_gateway(standby)]
        async with AsyncExitStack() as switch_back:  # also after a failure, for the later jobs
            switch_back.push_async_callback(lambda: asyncio.to_thread(standby.stop))
            await asyncio.to_thread(standby.start)
            switch_back.push_async_callback(lambda: asyncio.to_thread(self.bank.start))
            started_s = time.monotonic()
            await asyncio.to_thread(self.bank.kill)
            await self.traffic.pay(True)
            seconds = round(time.monotonic() - started_s, 1)
        await self.traffic.pay(False)
        return {"next payment": {"seconds": seconds}}

    async def measure_backup(self) -> Result:
        figures = {"bank backup": await self.run_beside_payments(commands.back_up, self.bank)}
        return figures | {"bank check": await self.run(self.bank.run, "bank", "check")}

    async def measure_restore(self) -> Result:
        """Restore the backup, or else a new one. The services stay stopped."""
        if not (self.bank.network / "backups").exists():
            await asyncio.to_thread(commands.back_up, self.bank)
        await asyncio.to_thread(self.bank.stop)
        before_s = self._read_server_cpu_s()
        figures = await asyncio.to_thread(commands.restore, self.bank)
        figures["cpu_s"] += self._read_server_cpu_s() - before_s
        return {"books restore": figures}

    async def measure_move(self) -> Result:
        """Move the bank to PostgreSQL. The services stay stopped."""
        await asyncio.to_thread(self.bank.stop)
        url = create_postgres(self.bank.network)
        with run_postgres(self.bank.network):
            return await self._run_commands({"bank move-database": f"--to={url}"})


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


Job = Callable[[BankJobs], Awaitable[Result]]
JOBS: dict[str, Job] = {
    "payments": BankJobs.measure_payments,
    "idle": BankJobs.measure_idle_second,
    "pages": BankJobs.measure_pages,
    "statement": BankJobs.measure_statement,
    "migration": BankJobs.measure_migration,
    "failover": BankJobs.measure_failover,
    "erasure": BankJobs.measure_erasure,
    "downloads": BankJobs.measure_downloads,
    "lookups": BankJobs.measure_lookups,
    "scans": BankJobs.measure_scans,
    "retention": BankJobs.measure_retention,
    "training": BankJobs.measure_training,
    "proofs": BankJobs.measure_proofs,
    "purge": BankJobs.measure_purge,
    "rescreening": BankJobs.measure_rescreening,
    "import": BankJobs.measure_import,
    "backup": BankJobs.measure_backup,
    "restore": BankJobs.measure_restore,
    "move": BankJobs.measure_move,
}
"""In the order in which they run."""
DATABASE_BY_JOB = {"migration": POSTGRES, "failover": POSTGRES, "move": SQLITE}
"""The jobs that run on only one database."""


async def run_job(jobs: BankJobs, job: Job) -> Result:
    """Return a job's figures. If it fails, return its error, and restart any stopped service."""
    try:
        async with jobs.traffic.connect():
            return await job(jobs)
    except Exception as error:  # noqa: BLE001  # the run fails at its end
        traceback.print_exception(error)
        with suppress(ScriptError):  # the next job reports it
            await asyncio.to_thread(jobs.bank.start)
        return describe_failure(error)


def describe_failure(error: BaseException) -> Result:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return {"job": {"error": f"{type(error).__name__}: {error}"}}
