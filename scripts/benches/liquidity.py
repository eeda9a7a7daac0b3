"""Measure value settled, liquidity used and delay for a generated day, with and without netting.

The day is seeded, so every figure except the run time is the same on every machine. Bank sizes
follow Zipf's law, amounts are log-normal, and payments cluster in the morning and the afternoon.
"""

import csv
import time
from pathlib import Path
from random import Random
from typing import Final

from benches.runner import BenchParser, write_json
from tallystick.network.wire.money import format_amount
from tallystick.network.wire.transactions import Priority
from tallystick.services.liquidity import report
from tallystick.services.liquidity.payment_day import (
    BANKS_MAX,
    PAYMENTS_MAX,
    DayPayment,
    PaymentDay,
)
from tallystick.services.liquidity.simulation import simulate

HOUR_MS: Final = 3_600_000
OPEN_HOUR, CUTOFF_HOUR = 7, 17
PEAK_HOURS: Final = (9, 9, 15)
MEDIAN_MINOR: Final = 50_000_00
PRIORITY_WEIGHTS: Final = (95, 4, 1)


def generate_day(payment_count: int, bank_count: int, seed: int) -> PaymentDay:
    rng = Random(seed)
    bank_weights = [1 / rank for rank in range(1, bank_count + 1)]
    day_payments: list[DayPayment] = []
    while len(day_payments) < payment_count:
        payer, payee = rng.choices(range(bank_count), bank_weights, k=2)
        hour = rng.triangular(OPEN_HOUR, CUTOFF_HOUR, rng.choice(PEAK_HOURS))
        amount_minor = 1 + int(MEDIAN_MINOR * rng.lognormvariate(0, 2))
        (priority,) = rng.choices(range(len(Priority)), PRIORITY_WEIGHTS)
        if payer != payee:
            time_ms = int(hour * HOUR_MS) // 1_000 * 1_000
            day_payments.append(DayPayment(time_ms, payer, payee, amount_minor, priority))
    return PaymentDay(
        [f"bank-{index + 1}" for index in range(bank_count)], sorted(day_payments), "USD"
    )


def write_day(day: PaymentDay, file: Path) -> None:
    """Write the day in the format that `tallystick liquidity simulate` reads."""
    with file.open("w", newline="") as stream:
        writer = csv.writer(stream)
        writer.writerow(("time", "payer", "payee", "amount", "currency", "priority"))
        for time_ms, payer, payee, amount_minor, priority in day.payments:
            time_text = time.strftime("%H:%M:%S", time.gmtime(time_ms // 1_000))
            money = format_amount(amount_minor, day.decimals), day.asset
            writer.writerow(
                (time_text, day.banks[payer], day.banks[payee], *money, Priority(priority).name)
            )


def main(words: list[str]) -> int:
    parser = BenchParser("liquidity", __doc__)
    parser.add_number("--payments", 10_000, "number of payments", 1, PAYMENTS_MAX)
    parser.add_number("--banks", 20, "number of banks", 2, BANKS_MAX)
    parser.add_argument("--seed", type=int, default=1, help="seed of the generated day")
    parser.add_argument("--csv", type=Path, metavar="FILE", help="only write the day to FILE")
    options = parser.parse_args(words)
    day = generate_day(options.payments, options.banks, options.seed)
    if options.csv:
        write_day(day, options.csv)
        return 0
    started_s = time.process_time()
    results = list(simulate(day))
    print(report.format_summary(day, None), *report.format_table(day, results), sep="\n")
    print(f"{2 * len(results)} runs took {time.process_time() - started_s:.1f} s of CPU time.")
    write_json(options, report.results_to_json(day, results, None))
    return 0
