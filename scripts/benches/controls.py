"""Measure what limit rows add to a validator's cost per plain payment.

Each case is a real ledger on an encrypted store. All cases get the same blocks in turn, in one
process, so that other activity on the machine affects them equally. The ledger's cost covers
validation, execution, the state tree and the database write. Admission, which is mostly the
signature check, is the same for every case. Consensus, HTTP and compaction are not measured.

From a --block-ms of 300000, every block rewrites the counters' rings.
"""

import gc
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from benches.controlled_ledger import (
    BALANCE_CAPS,
    NETWORK,
    SIX_ROWS,
    BenchLedger,
    Prefill,
    build_checked_body,
    build_full_counters,
    build_largest_customers,
    build_transfer,
)
from benches.runner import BenchParser
from tallystick.network.wire.transactions.codec import body_ids, encode
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.node.core.mempool.admission import BodyChecker
from vectors.examples import CREATED_MS

WARM_UP_ROUNDS: Final = 3
PAYMENTS: Final = 500
"""Transfers per block. The most expensive case must fit into the budget of a block."""
ADMITTED: Final = 250
"""Transfers whose admission is timed in each round."""


class Case(NamedTuple):
    """The limit rows of a ledger to measure, and the state that its accounts start with."""

    rows: tuple[LimitRow, ...] = ()
    prefill: Prefill | None = None


BASELINE: Final = "basic limits"
CASES: Final = {
    BASELINE: Case(),
    "the same, to show the noise": Case(),
    "six rows": Case(SIX_ROWS),
    "six rows, full counters": Case(SIX_ROWS, build_full_counters),
    "16 balance caps per customer": Case(BALANCE_CAPS, build_largest_customers),
}


@contextmanager
def open_ledgers(accounts: int) -> Iterator[dict[str, BenchLedger]]:
    with TemporaryDirectory(prefix="tallystick-bench-") as folder, ExitStack() as stack:
        ledgers = {}
        for name, case in CASES.items():
            ledgers[name] = BenchLedger(Path(folder, name), accounts, case.rows, case.prefill)
            stack.enter_context(closing(ledgers[name].store))
        yield ledgers


def measure_rounds(
    ledgers: dict[str, BenchLedger], times_ms: range
) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment.

    Each of `times_ms` is a block of `PAYMENTS` transfers between uniformly drawn accounts. Every
    case gets that block, in a random order of cases.
    """
    rng, checker = Random(1), BodyChecker(NETWORK.genesis)
    accounts = ledgers[BASELINE].account_ids
    costs: dict[str, list[float]] = {name: [] for name in ledgers}
    admission_costs = []
    gc.collect()
    gc.freeze()
    gc.disable()
    for now_ms in times_ms:
        transfers = [
            build_transfer(payer, payee, rng.randint(1, 500), rng.randbytes(32), now_ms)
            for payer, payee in (rng.sample(accounts, 2) for _ in range(PAYMENTS))
        ]
        bodies = list(map(build_checked_body, transfers))
        for name in rng.sample(list(ledgers), len(ledgers)):
            elapsed_s, result = ledgers[name].append_block(bodies, now_ms)
            if any(result.reasons):
                raise SystemExit(f"{name}: some payments did not settle")
            costs[name].append(elapsed_s * 1e6 / PAYMENTS)
        signed = [encode(NETWORK.sign(transfer, 1)) for transfer in transfers[:ADMITTED]]
        start_s = time.thread_time()
        checker.check_all(signed, body_ids(signed))
        admission_costs.append((time.thread_time() - start_s) * 1e6 / ADMITTED)
        gc.collect()
    gc.enable()
    measured = {name: case_costs[WARM_UP_ROUNDS:] for name, case_costs in costs.items()}
    return measured, median(admission_costs)


def main(words: list[str]) -> int:
    parser = BenchParser("controls", __doc__, has_json=False)
    parser.add_number("--rounds", 30, "number of blocks per case", 1)
    parser.add_number("--accounts", 200, "number of active accounts", 2)
    parser.add_number("--block-ms", 10, "block time between blocks", 1)
    options = parser.parse_args(words)
    first_ms, blocks = CREATED_MS + 1_000, WARM_UP_ROUNDS + options.rounds
    times_ms = range(first_ms, first_ms + blocks * options.block_ms, options.block_ms)
    with open_ledgers(options.accounts) as ledgers:
        costs, admission_us = measure_rounds(ledgers, times_ms)
    print(f"CPU time per Transfer in µs. Admission costs {admission_us:.1f} in every case.")
    print(f"{'case':30}{'ledger':>8}{'added':>8}{'ratio':>8}{'with admission':>16}")
    for name in CASES:
        pairs = list(zip(costs[name], costs[BASELINE], strict=True))
        added_us = median(cost - base for cost, base in pairs)
        ratio = median(cost / base for cost, base in pairs)
        total = median((cost + admission_us) / (base + admission_us) for cost, base in pairs)
        print(f"{name:30}{median(costs[name]):8.1f}{added_us:8.1f}{ratio:8.3f}{total:16.3f}")
    return 0
