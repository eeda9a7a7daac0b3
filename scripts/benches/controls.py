"""Measure what limit rows and open authorizations add to a validator's cost per plain payment.

Each case is a real ledger on an encrypted store. All cases get the same blocks in turn, in one
process, so that other activity on the machine affects them equally. The ledger's cost covers
validation, execution, the state tree and the database write. Admission, which is mostly the
signature check, is the same for every case. Consensus, HTTP and compaction are not measured.
"""

import argparse
import statistics
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import NamedTuple

from benches.controlled_ledger import (
    BALANCE_CAPS,
    HOUR_MS,
    NETWORK,
    SIX_ROWS,
    WARM_UP_ROUNDS,
    BenchLedger,
    Prefill,
    build_full_counters,
    build_largest_customers,
    build_random_transfers,
    describe_growth,
    measure_rounds,
    measure_state_growth,
)
from benches.payment_kinds import PAYMENTS
from tallystick.network.proofs.pending_records import DUE_MARK_KEY
from tallystick.network.wire.bounds import PENDING_MS_MAX
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.node.core.events import CheckedBody
from vectors.examples import CREATED_MS


class Case(NamedTuple):
    """A ledger to measure, and the name of the case that it is compared with."""

    level: int
    baseline: str | None
    rows: tuple[LimitRow, ...] = ()
    prefill: Prefill | None = None


OPEN_AUTHORIZATIONS_CASE = "level 5, open authorizations"
CASES = {
    "level 3": Case(3, None),
    "level 3 again": Case(3, "level 3"),
    "level 4, no row": Case(4, "level 3"),
    "level 4, six rows": Case(4, "level 3", SIX_ROWS),
    "six rows, full counters": Case(4, "level 3", SIX_ROWS, build_full_counters),
    "16 balance caps per customer": Case(4, "level 3", BALANCE_CAPS, build_largest_customers),
    "level 5": Case(5, "level 4, no row"),
    OPEN_AUTHORIZATIONS_CASE: Case(5, "level 5"),
    "level 6": Case(6, "level 5"),
    "level 7": Case(7, "level 6"),
    "level 8": Case(8, "level 7"),
}
"""The second case shows the noise."""


def measure(
    benches: dict[str, BenchLedger], rounds: int, block_ms: int
) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment."""

    def build_block(rng: Random, round_index: int) -> tuple[list[CheckedBody], int]:
        now_ms = CREATED_MS + 1_000 + block_ms * round_index
        return build_random_transfers(
            rng, benches[OPEN_AUTHORIZATIONS_CASE].account_ids, PAYMENTS, now_ms
        ), now_ms

    return measure_rounds(benches, rounds, build_block)


def print_report(costs: dict[str, list[float]], admission_us: float) -> None:
    print(f"CPU time per Transfer in µs. Admission costs {admission_us:.1f} in every case.")
    print(f"{'case':30}{'ledger':>8}{'added':>8}{'ratio':>8}{'with admission':>16}  baseline")
    for name, (_, baseline, _, _) in CASES.items():
        pairs = list(zip(costs[name], costs[baseline or name], strict=True))
        added_us = statistics.median(cost - baseline_cost for cost, baseline_cost in pairs)
        ledger_ratio, total_ratio = (
            statistics.median(
                (cost + overhead_us) / (baseline_cost + overhead_us)
                for cost, baseline_cost in pairs
            )
            for overhead_us in (0.0, admission_us)
        )
        ledger_us = statistics.median(costs[name])
        print(
            f"{name:30}{ledger_us:8.1f}{added_us:8.1f}{ledger_ratio:8.3f}{total_ratio:16.3f}  {baseline or ''}"
        )


def measure_expiry(bench: BenchLedger, count: int, now_ms: int) -> None:
    """Let all open authorizations expire together, and report the largest and slowest block."""
    outcome_counts, durations_s = [0], [0.0]
    while sum(outcome_counts) < count and bench.ledger.state.record(DUE_MARK_KEY) is not None:
        seconds, result = bench.append_block((), now_ms)
        outcome_counts.append(len(result.outcomes))
        durations_s.append(seconds)
    limit = NETWORK.genesis.parameters.block_transactions_max
    if max(outcome_counts) > limit or bench.count_pending_payments():
        raise SystemExit("expiry exceeded a block's bound, or left an authorization open")
    print(
        f"{sum(outcome_counts):,} authorizations expired in {len(outcome_counts) - 1} blocks: at most "
        f"{max(outcome_counts)} outcomes each (bound: {limit}), with a median of "
        f"{statistics.median(durations_s) * 1e3:.0f} ms and at most {max(durations_s) * 1e3:.0f} ms of CPU"
    )


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench controls", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=30, help="number of blocks per case")
    parser.add_argument("--accounts", type=int, default=200, help="number of active accounts")
    parser.add_argument(
        "--authorizations", type=int, default=100_000, help="at most 1,000 per account"
    )
    parser.add_argument(
        "--block-ms",
        type=int,
        default=10,
        help="block time between blocks; from 300000, every block rewrites the counters' rings",
    )
    options = parser.parse_args(words)
    if options.rounds < 1 or options.accounts < 2:
        parser.error("--rounds must be at least 1, and --accounts at least 2")
    until_ms = CREATED_MS + HOUR_MS + (WARM_UP_ROUNDS + options.rounds) * options.block_ms
    if options.block_ms < 1 or until_ms > CREATED_MS + PENDING_MS_MAX:
        parser.error("--block-ms must be at least 1, and all rounds must fit into 29 days")
    with tempfile.TemporaryDirectory(prefix="tallystick-controls-") as folder, ExitStack() as stack:
        benches = {}
        for name, (level, _, rows, prefill) in CASES.items():
            benches[name] = BenchLedger(Path(folder, name), level, options.accounts, rows, prefill)
            stack.enter_context(closing(benches[name].store))
        benches[OPEN_AUTHORIZATIONS_CASE].authorize(
            options.authorizations, CREATED_MS + 500, until_ms
        )
        if benches[OPEN_AUTHORIZATIONS_CASE].count_pending_payments() != options.authorizations:
            parser.error("an account can have at most 1,000 authorizations; add --accounts")
        print_report(*measure(benches, options.rounds, options.block_ms))
        measure_expiry(
            benches[OPEN_AUTHORIZATIONS_CASE], options.authorizations, until_ms + HOUR_MS
        )
        print(describe_growth(measure_state_growth(Path(folder, "growth"))))
    return 0
