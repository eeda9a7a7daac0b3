"""Run an aged bank for an hour on PostgreSQL, beside a day's operations, and check its targets.

The bank is that of `bench bank-age`, with every control on, continuous backups and a sanctions list
of 20,000 names. It sends and receives ordinary payments, and every fifth payment is instant. The
rate is half of the peak of ordinary payments or, if that is lower, the highest rate that leaves a
quarter of the cores idle. Run nothing else on the machine.

After a quiet first sixth, the bank fails over, and warms up again with a list import. It then
imports another. While it rescreens its customers, it writes a day's statement and is backed up.
Finally, it erases a person. A job fails if it would postpone the quiet last sixth by more than a
quarter of that period. The run exits with 1 if a target is missed, a job or a payment fails, or a
bank's balance differs from its hub's books.

The aged bank is cached, and --minutes 0 only ages it. The results are saved as the run proceeds,
and --report prints them again, even after a crash.
"""

import argparse
import time
import traceback
from datetime import UTC, datetime
from pathlib import Path

import uvloop
from rich.console import Console

from benches.bank_age import commands
from benches.bank_age.banks import Bank, load_banks, run_validator, start_banks
from benches.bank_age.cached_bank import BankCache, add_cache_option, open_cache
from benches.bank_age.jobs import BankJobs
from benches.bank_age.long_run import LongRun
from benches.bank_age.past_payments import is_busy_payment
from benches.bank_age.past_scores import skip_past_checks
from benches.bank_age.population import Size
from benches.bank_age.run_record import RunRecord
from benches.bank_age.run_report import build_report, list_measures
from benches.bank_age.stores import POSTGRES, run_postgres
from benches.bank_age.traffic import Traffic
from benches.runner import BenchParser, log_progress

LISTED_NAMES = 20_000


def run_benchmark(cache: BankCache, record: RunRecord, file: Path) -> None:
    """Age the bank, run it and reconcile it. `record` is saved in `file` along the way."""
    started_s = time.monotonic()
    age = cache.check_out(POSTGRES, Size.for_customers(record.customers))
    bank, peer = load_banks(cache.network, cache.python)
    traffic, day = Traffic(bank, peer, record.customers), age.day or datetime.now(UTC).date()

    async def run(database_pids: list[int]) -> None:
        async with traffic.connect():
            order = await traffic.pay(is_outgoing=True, customer=0)
            record.setup_s = time.monotonic() - started_s
            await LongRun(BankJobs(bank, traffic, database_pids, order, day), record, file).run()

    with run_postgres(cache.network, is_archived=True) as database_pids, run_validator(bank):
        commands.import_list(bank, LISTED_NAMES)
        skip_past_checks(bank)
        start_banks(bank, peer)
        opening_minor = bank.fetch_balance_minor(), peer.fetch_balance_minor()
        uvloop.run(run(database_pids))
        record.save(file)
        credit_minor = traffic.net_credit_minor
        record.differences_minor = _compare_balances(
            (bank, opening_minor[0] + credit_minor), (peer, opening_minor[1] - credit_minor)
        )
        record.save(file)


def _compare_balances(*expected: tuple[Bank, int]) -> dict[str, int]:
    return {bank.party.name: bank.fetch_balance_minor() - minor for bank, minor in expected}


def _record_run(cache: BankCache, options: argparse.Namespace) -> RunRecord:
    record = RunRecord(options.customers, options.minutes, per_s=options.rate)
    record.case_payments = sum(map(is_busy_payment, range(options.customers)))
    file = cache.folder / f"sustained-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.json"
    record.save(file)
    log_progress(f"the results are in {file}, and the logs in {cache.network}")
    try:
        run_benchmark(cache, record, file)
    except Exception as error:  # noqa: BLE001  # the report shows what was measured until then
        traceback.print_exception(error)
        record.errors.append(repr(error))
    finally:
        record.save(file)
    return record


def main(words: list[str]) -> int:
    parser = BenchParser("sustained", __doc__, has_json=False)
    parser.add_number("--minutes", 60.0, "the length of the run")
    parser.add_number("--customers", 100_000, "the bank's customers, and its past payments", 1)
    parser.add_number("--rate", 0.0, "payments/s, or 0 to measure the rate")
    add_cache_option(parser)
    parser.add_argument("--report", type=Path, metavar="FILE", help="only print saved results")
    options = parser.parse_args(words)
    if options.report:
        record = RunRecord.load(options.report)
    else:
        with open_cache(options.cache) as cache:
            if not options.minutes:
                cache.check_out(POSTGRES, Size.for_customers(options.customers))
                return 0
            record = _record_run(cache, options)
    Console().print(build_report(record))
    return int(not all(measure.has_passed for measure in list_measures(record)))
