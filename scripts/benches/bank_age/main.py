"""Run a bank's services, pages and commands on an empty and an aged bank, and compare them.

The bank comes from `bank setup`, with every control on. At size N it has N customers, 2N
counterparties, N payments and N/10 cleared hits; --only ages some of these. It is aged once on
SQLite, and moves to PostgreSQL with `bank move-database`. A command or service fails at its systemd
unit's memory limit. The run also fails if the bank's balance differs from its payments.

The job `payments` gives CPU time per payment, and `idle` that of the periodic jobs per second. A
page's time is that of its first request. Times of pages and commands include PostgreSQL's.

With --minutes, the bank instead pays on PostgreSQL at half of its peak rate, with ordinary and
instant payments in both directions. Meanwhile it produces the day's statement, is backed up,
imports customers and a list, erases a person and fails over.
"""

import argparse
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import uvloop
from sqlalchemy import Connection, func, select

from benches.bank_age.banks import Bank, open_network
from benches.bank_age.cached_bank import restore_aged_network, run_on_stores
from benches.bank_age.jobs import JOBS, POSTGRES_JOBS, BankJobs
from benches.bank_age.long_run import run_with_events
from benches.bank_age.population import AGED, Size
from benches.bank_age.tables import build_tables
from benches.bank_age.traffic import Traffic
from benches.bank_pair import run_databases
from benches.measurement import SCRIPTS
from benches.runner import BenchParser, Result, log_progress, run_and_report
from localnet.errors import ScriptError
from tallystick import BlockingWallet

SQLITE, POSTGRES = DATABASES = "sqlite", "postgresql"


def measure(folder: Path, options: argparse.Namespace) -> Result:
    (folder / "network").symlink_to(options.cache.resolve() / "network")  # it has the logs
    return {
        database: {size: measure_bank(database, size, options) for size in sorted(options.sizes)}
        for database in ([POSTGRES] if options.minutes else options.databases)
    }


def measure_bank(database: str, scale: int, options: argparse.Namespace) -> Result:
    full_size = Size(scale, 2 * scale, scale, scale // 10)
    size = Size(**{name: getattr(full_size, name) for name in options.only})
    folder, costs = restore_aged_network(options.cache.resolve(), size)
    result = {"ageing": costs}
    with (
        run_databases([AGED] if database == POSTGRES else []) as (urls, pids),
        open_network(folder) as (bank, peer),
    ):
        if urls:
            usage = bank.run("bank", "move-database", f"--to={urls[AGED]}")
            size_mb = run_on_stores(bank, lambda books: books.database.read(_read_size_mb))
            result["move"] = {"command": usage._asdict(), "database": {"size_mb": size_mb}}
        with ThreadPoolExecutor() as pool:
            started, _ = pool.map(Bank.start, (bank, peer))
        result["start"] = {name: usage._asdict() for name, usage in started.items()}
        log_progress(f"{database}, {size}: {result}")
        traffic, opening_minor = Traffic(bank, peer, size.customers), _fetch_balance_minor(bank)
        result |= uvloop.run(_run_jobs(bank, traffic, next(iter(pids.values()), None), options))
        if difference := _fetch_balance_minor(bank) - opening_minor - traffic.net_credit_minor:
            raise ScriptError(f"the balance differs from the payments by {difference} cents")
    return result


async def _run_jobs(
    bank: Bank, traffic: Traffic, database_pid: int | None, options: argparse.Namespace
) -> Result:
    result: Result = {}
    async with traffic.connect():
        order = await traffic.pay(is_outgoing=True, customer=0)
        jobs = BankJobs(bank, traffic, database_pid, order, options.payments, [])
        selected = {name: job for name, job in JOBS.items() if name in options.jobs}
        if options.minutes:
            selected = {
                "run": partial(run_with_events, minutes=options.minutes, per_s=options.rate)
            }
        for name, job in selected.items():
            if database_pid or name not in POSTGRES_JOBS:
                try:
                    result[name] = await job(jobs)
                    log_progress(f"{name}: {result[name]}")
                except ScriptError as error:
                    jobs.errors.append(f"{name}: {error}")
    if jobs.errors:
        raise ScriptError("\n".join(jobs.errors))
    return result


def _read_size_mb(connection: Connection) -> int:
    query = select(func.pg_database_size(func.current_database()))
    return int(connection.scalars(query).one()) // 1_000_000


def _fetch_balance_minor(bank: Bank) -> int:
    with BlockingWallet.connect(bank.party.folder, token=bank.party.token(AGED)) as wallet:
        return int(wallet.balance(bank.account, confirmed=True).minor["EUR"])


def main(words: list[str]) -> int:
    parser = BenchParser("bank-age", __doc__)
    parser.add_number("--sizes", [0, 10_000, 100_000], "sizes of the bank")
    for flag, choices, subject in (
        ("--only", Size._fields, "dimensions to age"),
        ("--databases", DATABASES, "databases"),
        ("--jobs", tuple(JOBS), "jobs to run"),
    ):
        text = f"{subject} (default: all): {', '.join(choices)}"
        parser.add_argument(
            flag, nargs="+", choices=choices, default=choices, metavar="NAME", help=text
        )
    parser.add_number("--payments", 2_000, "payments of the job `payments`", 2)
    parser.add_number("--minutes", 0.0, "run with events for this long, instead of the jobs")
    parser.add_number("--rate", 0.0, "payments/s for --minutes, or 0 for half of the peak")
    parser.add_argument(
        "--cache",
        type=Path,
        default=SCRIPTS.parent / "build" / "bank-age",
        metavar="FOLDER",
        help="run here, and keep the aged banks for the day's later runs (default: build/bank-age)",
    )
    return run_and_report(measure, build_tables, parser.parse_args(words))
