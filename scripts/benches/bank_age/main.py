"""Run a bank's services, pages and commands on an empty and an aged bank, and compare them.

The bank comes from `bank setup`, with every control on. At size N it has N customers, 2N
counterparties, N payments and N/10 cleared hits; --only ages some of these. Each size grows from
the largest cached bank that fits, and an interrupted run resumes. Jobs run on a copy, and --jobs
without a name only ages. A command or service fails at its systemd unit's memory limit. The run
continues after a failed job, and exits with 1. It also fails if the bank's balance differs from its
payments.

The job `payments` gives CPU time and bytes per payment, and `idle` the CPU time of the periodic
jobs per second. Times of pages and commands include PostgreSQL's.

With --minutes, the bank instead pays on PostgreSQL at half of its peak rate, with ordinary and
instant payments in both directions. The peak is the highest rate of that traffic at which no
instant payment times out. Meanwhile the bank produces the day's statement, is backed up, imports
customers and a list, erases a person and fails over.
"""

import argparse
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import uvloop
from rich.markup import escape

from benches.bank_age.banks import Bank, load_banks, run_validator
from benches.bank_age.cached_bank import BankCache
from benches.bank_age.jobs import DATABASE_BY_JOB, JOBS, BankJobs, Job, describe_failure, run_job
from benches.bank_age.long_run import run_with_events
from benches.bank_age.past_scores import skip_past_checks
from benches.bank_age.population import AGED, Size
from benches.bank_age.stores import (
    DATABASES,
    POSTGRES,
    measure_stored_bytes,
    run_on_stores,
    run_postgres,
)
from benches.bank_age.tables import build_tables, list_errors
from benches.bank_age.traffic import Traffic
from benches.runner import BenchParser, Result, log_progress, run_and_report
from localnet.errors import ScriptError
from servers.server_folder import lock_folder, servers_root
from tallystick import BlockingWallet
from tallystick.services.fraud.config import load_config as load_fraud


def measure(result: Result, _folder: Path, options: argparse.Namespace) -> Result:
    """Add each database's and size's figures to `result`, and return it."""
    cache = BankCache(options.cache.resolve(), str(options.python.absolute()))
    cache.folder.mkdir(parents=True, exist_ok=True)
    # In the checkout's folder, another release's validator would import this release.
    with lock_folder(cache.folder), chdir(cache.folder):
        for database in [POSTGRES] if options.minutes else options.databases:
            result[database] = {scale: {} for scale in sorted(options.sizes)}
            for scale, figures in result[database].items():
                log_progress(f"{database}, size {scale:,}")
                try:
                    _measure_bank(figures, cache, database, scale, options)
                except Exception as error:  # noqa: BLE001  # the run fails at its end
                    traceback.print_exception(error)
                    figures["bank"] = describe_failure(error)
    return result


def _measure_bank(
    figures: Result, cache: BankCache, database: str, scale: int, options: argparse.Namespace
) -> None:
    full_size = Size(scale, 2 * scale, scale, scale // 10)
    size = Size(**{name: getattr(full_size, name) for name in options.only})
    age = cache.check_out(database, size)
    figures["ageing"] = age.costs
    if not (selected := _select_jobs(database, options)):
        return
    bank, peer = load_banks(cache.network, cache.python)
    traffic, day = Traffic(bank, peer, size.customers), age.day or datetime.now(UTC).date()

    async def run_jobs(database_pid: int | None) -> None:
        async with traffic.connect():
            order = await traffic.pay(is_outgoing=True, customer=0)
        counts = options.payments, options.imported
        jobs = BankJobs(bank, traffic, database_pid, order, day, *counts, size.payments > 0)
        for name, job in selected.items():
            figures[name] = await run_job(jobs, job)
            log_progress(escape(f"{name}: {figures[name]}"))

    with run_postgres(cache.network) as database_pid, run_validator(bank):
        if any(size):
            skip = partial(skip_past_checks, load_fraud(bank.layout.fraud_config))
            run_on_stores(bank.layout.books_config, skip)
        figures["start"] = _start_banks(bank, peer)
        log_progress(f"start: {figures['start']}")
        opening_minor = _fetch_balance_minor(bank)
        uvloop.run(run_jobs(database_pid))
        if difference := _fetch_balance_minor(bank) - opening_minor - traffic.net_credit_minor:
            raise ScriptError(f"the balance differs from the payments by {difference} cents")


def _select_jobs(database: str, options: argparse.Namespace) -> dict[str, Job]:
    if options.minutes:
        return {"run": partial(run_with_events, minutes=options.minutes, per_s=options.rate)}
    return {
        name: job
        for name, job in JOBS.items()
        if name in options.jobs and DATABASE_BY_JOB.get(name, database) == database
    }


def _start_banks(bank: Bank, peer: Bank) -> Result:
    figures = {"stores": {"size_mb": measure_stored_bytes(bank.layout.books_config) // 1_000_000}}
    with ThreadPoolExecutor() as pool:
        started, _ = pool.map(Bank.start, (bank, peer))
    return figures | {name: usage._asdict() for name, usage in started.items()}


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
            flag, nargs="*", choices=choices, default=choices, metavar="NAME", help=text
        )
    parser.add_number("--payments", 2_000, "payments of the job `payments`", 2)
    parser.add_number("--imported", 10_000, "customers of the job `import`", 1)
    parser.add_number("--minutes", 0.0, "run with events for this long, instead of the jobs")
    parser.add_number("--rate", 0.0, "payments/s for --minutes, or 0 for half of the peak")
    parser.add_argument(
        "--cache",
        type=Path,
        default=servers_root(None) / "bank-age",
        metavar="FOLDER",
        help="run here, and keep the aged banks and the last logs (default: %(default)s)",
    )
    parser.add_argument(
        "--python",
        type=Path,
        default=sys.executable,
        metavar="FILE",
        help="the interpreter of an earlier release, for --sizes 0 --jobs payments in a new --cache",
    )
    result: Result = {}
    exit_code = run_and_report(partial(measure, result), build_tables, parser.parse_args(words))
    for error in list_errors(result):
        print(f"bench: {error}", file=sys.stderr)
        exit_code = 1
    return exit_code
