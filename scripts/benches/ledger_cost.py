"""Measures what a ledger's state adds to a validator's cost per plain payment: the benchmarks
`controls` and `queues`.

Each case is a real ledger on an encrypted store. All cases get the same blocks in turn, in one
process, so that other activity on the machine affects them equally. The ledger's cost covers
validation, execution, the state tree and the database write. Admission, which is mostly the
signature check, is the same for every case. Consensus, HTTP and compaction are not measured.
"""

import gc
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from statistics import fmean, median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from benches import controlled_ledger as states
from benches.controlled_ledger import HOUR_MS, NETWORK, SIX_ROWS, BenchLedger, build_transfer
from benches.payment_kinds import PAYMENTS, InMemoryState
from benches.runner import BenchParser
from tallystick.network.proofs.pending_records import DUE_MARK_KEY
from tallystick.network.wire.bounds import PENDING_MS_MAX
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.node.core.mempool.admission import BodyChecker
from vectors.examples import CREATED_MS

WARM_UP_ROUNDS: Final = 3


class Case(NamedTuple):
    """A ledger to measure, and the name of the case that it is compared with."""

    level: int
    baseline: str = ""
    rows: tuple[LimitRow, ...] = ()
    prefill: states.Prefill | None = None
    draw_queued_amount: Callable[[Random], int] | None = None


AUTHORIZATIONS: Final = "level 5, open authorizations"
CONTROL_CASES: Final = {
    "level 3": Case(3),
    "level 3 again": Case(3, "level 3"),
    "level 4, no row": Case(4, "level 3"),
    "level 4, six rows": Case(4, "level 3", SIX_ROWS),
    "six rows, full counters": Case(4, "level 3", SIX_ROWS, states.build_full_counters),
    "16 balance caps per customer": Case(
        4, "level 3", states.BALANCE_CAPS, states.build_largest_customers
    ),
    "level 5": Case(5, "level 4, no row"),
    AUTHORIZATIONS: Case(5, "level 5"),
    "level 6": Case(6, "level 5"),
    "level 7": Case(7, "level 6"),
    "level 8": Case(8, "level 7"),
    "level 9": Case(9, "level 8"),
}
QUEUE_CASES: Final = {
    "level 5": Case(5),
    "level 5 again": Case(5),
    "level 6, empty queues": Case(6),
    "full queues, no funds": Case(6, draw_queued_amount=lambda rng: rng.randint(1_000, 9_000)),
    "full queues, a cent settles": Case(6, draw_queued_amount=lambda _: 1),
}
"""In both tables, the second case shows the noise."""


@contextmanager
def open_ledgers(cases: Mapping[str, Case], accounts: int) -> Iterator[dict[str, BenchLedger]]:
    with TemporaryDirectory(prefix="tallystick-bench-") as folder, ExitStack() as stack:
        ledgers = {}
        for name, case in cases.items():
            ledgers[name] = BenchLedger(
                Path(folder, name), case.level, accounts, case.rows, case.prefill
            )
            stack.enter_context(closing(ledgers[name].store))
        yield ledgers


def measure_rounds(
    ledgers: dict[str, BenchLedger], times_ms: range, cent_payees: Sequence[bytes] = ()
) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment.

    Each of `times_ms` is a block of `PAYMENTS` transfers: a cent to each of `cent_payees`, and the
    rest between uniformly drawn accounts. Every case gets that block, in a random order of cases.
    """
    rng, checker = Random(1), BodyChecker(NETWORK.genesis)
    accounts = next(iter(ledgers.values())).account_ids
    signed_payments = InMemoryState(3).payments(Transfer)[:250]
    costs: dict[str, list[float]] = {name: [] for name in ledgers}
    admission_costs = []
    gc.collect()
    gc.freeze()
    gc.disable()
    for now_ms in times_ms:
        pairs = (rng.sample(accounts, 2) for _ in range(PAYMENTS - len(cent_payees)))
        orders = [(payer, payee, rng.randint(1, 500)) for payer, payee in pairs]
        orders += [(accounts[0], payee, 1) for payee in cent_payees]
        bodies = [build_transfer(*order, rng.randbytes(32), now_ms) for order in orders]
        for name in rng.sample(list(ledgers), len(ledgers)):
            elapsed_s, result = ledgers[name].append_block(bodies, now_ms)
            if any(result.reasons):
                raise SystemExit(f"{name}: some payments did not settle")
            costs[name].append(elapsed_s * 1e6 / PAYMENTS)
        start_s = time.thread_time()
        checker.check_all(signed_payments, body_ids(signed_payments))
        admission_costs.append((time.thread_time() - start_s) * 1e6 / len(signed_payments))
        gc.collect()
    gc.enable()
    admission_us = median(admission_costs)
    print(f"CPU time per Transfer in µs. Admission costs {admission_us:.1f} in every case.")
    return {name: case_costs[WARM_UP_ROUNDS:] for name, case_costs in costs.items()}, admission_us


def list_block_times(first_ms: int, rounds: int, block_ms: int) -> range:
    return range(first_ms, first_ms + (WARM_UP_ROUNDS + rounds) * block_ms, block_ms)


def measure_expiry(ledger: BenchLedger, count: int, now_ms: int) -> None:
    """Let all open authorizations expire together, and report the largest and slowest block."""
    outcome_counts, durations_ms = [0], [0.0]
    while sum(outcome_counts) < count and ledger.ledger.state.record(DUE_MARK_KEY) is not None:
        seconds, result = ledger.append_block((), now_ms)
        outcome_counts.append(len(result.outcomes))
        durations_ms.append(1_000 * seconds)
    limit = NETWORK.genesis.parameters.block_transactions_max
    if max(outcome_counts) > limit or ledger.count_pending_payments():
        raise SystemExit("expiry exceeded a block's bound, or left an authorization open")
    print(
        f"{sum(outcome_counts):,} authorizations expired in {len(outcome_counts) - 1} blocks: at "
        f"most {max(outcome_counts)} outcomes each (bound: {limit}), with a median of "
        f"{median(durations_ms):.0f} ms and at most {max(durations_ms):.0f} ms of CPU"
    )


def run_controls(words: list[str]) -> int:
    """Measure what limit rows and open authorizations add to the cost of a plain payment. From a
    --block-ms of 300000, every block rewrites the counters' rings.
    """
    parser = BenchParser("controls", run_controls.__doc__, has_json=False)
    parser.add_number("--rounds", 30, "number of blocks per case", 1)
    parser.add_number("--accounts", 200, "number of active accounts", 2)
    parser.add_number("--authorizations", 100_000, "at most 1,000 per account")
    parser.add_number("--block-ms", 10, "block time between blocks", 1)
    options = parser.parse_args(words)
    times_ms = list_block_times(CREATED_MS + 1_000, options.rounds, options.block_ms)
    until_ms = times_ms.stop + HOUR_MS
    if until_ms > CREATED_MS + PENDING_MS_MAX:
        parser.error("all rounds must fit into 29 days; lower --rounds or --block-ms")
    with open_ledgers(CONTROL_CASES, options.accounts) as ledgers:
        ledgers[AUTHORIZATIONS].authorize(options.authorizations, CREATED_MS + 500, until_ms)
        if ledgers[AUTHORIZATIONS].count_pending_payments() != options.authorizations:
            parser.error("an account can have at most 1,000 authorizations; add --accounts")
        costs, admission_us = measure_rounds(ledgers, times_ms)
        print(f"{'case':30}{'ledger':>8}{'added':>8}{'ratio':>8}{'with admission':>16}  baseline")
        for name, case in CONTROL_CASES.items():
            pairs = list(zip(costs[name], costs[case.baseline or name], strict=True))
            added_us = median(cost - base for cost, base in pairs)
            ratio = median(cost / base for cost, base in pairs)
            total = median((cost + admission_us) / (base + admission_us) for cost, base in pairs)
            cells = f"{median(costs[name]):8.1f}{added_us:8.1f}{ratio:8.3f}{total:16.3f}"
            print(f"{name:30}{cells}  {case.baseline}")
        measure_expiry(ledgers[AUTHORIZATIONS], options.authorizations, until_ms + HOUR_MS)
    print(states.describe_growth(states.measure_state_growth()))
    return 0


def run_queues(words: list[str]) -> int:
    """Measure what empty and full queues add to the cost of a plain payment. Every bank also
    receives a cent in every block. Passes run in some blocks only, so the ratios compare total CPU
    time and not medians.
    """
    parser = BenchParser("queues", run_queues.__doc__, has_json=False)
    parser.add_number("--rounds", 60, "number of blocks per case", 1)
    parser.add_number("--banks", 20, "number of banks with a full queue", 1, PAYMENTS // 2)
    parser.add_number("--block-ms", 200, "block time between two blocks of 2,000 payments", 1)
    options = parser.parse_args(words)
    with open_ledgers(QUEUE_CASES, 200) as ledgers:
        for name, case in QUEUE_CASES.items():
            roots = ledgers[name].add_banks(options.banks)
            if case.draw_queued_amount is not None:
                ledgers[name].fill_queues(roots, case.draw_queued_amount)
        times_ms = list_block_times(CREATED_MS + 2_000, options.rounds, options.block_ms)
        costs, admission_us = measure_rounds(ledgers, times_ms, roots)
        print(f"{'case':30}  ledger    rate  with admission  passes  slowest block")
        for name, round_costs in costs.items():
            base_us, case_us = fmean(costs["level 5"]), fmean(round_costs)
            total = (base_us + admission_us) / (case_us + admission_us)
            passes = ledgers[name].ledger.state.netting_totals["USD", "passes"]
            cells = f"{case_us:8.1f}{base_us / case_us:8.3f}{total:16.3f}{passes:8}"
            print(f"{name:30}{cells}{max(round_costs) * PAYMENTS / 1_000:12.0f} ms")
    return 0
