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

from benches.controlled_ledger import (
    HOUR_MS,
    NETWORK,
    SIX_ROWS,
    BenchLedger,
    describe_growth,
    measure_rounds,
    state_growth,
    transfers,
)
from benches.payment_kinds import PAYMENTS
from tallystick.network.proofs.pending_records import DUE_MARK_KEY
from tallystick.node.core.events import CheckedBody
from vectors.examples import CREATED_MS

OPEN = "level 5, open authorizations"
CASES = {
    "level 3": (3, (), None),
    "level 3 again": (3, (), "level 3"),
    "level 4, no row": (4, (), "level 3"),
    "level 4, six rows": (4, SIX_ROWS, "level 3"),
    "level 5": (5, (), "level 4, no row"),
    OPEN: (5, (), "level 5"),
}
"""Each case's protocol level, limit rows and baseline. The second case shows the noise."""


def measure(benches: dict[str, BenchLedger], rounds: int) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment."""

    def block_of(draw: Random, at: int) -> tuple[list[CheckedBody], int]:
        now_ms = CREATED_MS + 1_000 + 10 * at
        return transfers(draw, benches[OPEN].names, PAYMENTS, now_ms), now_ms

    return measure_rounds(benches, rounds, block_of)


def report(costs: dict[str, list[float]], admission_us: float) -> None:
    print(f"CPU time per Transfer in µs. Admission costs {admission_us:.1f} in every case.")
    print(f"{'case':30}{'ledger':>8}{'added':>8}{'ratio':>8}{'with admission':>16}  baseline")
    for name, (_, _, baseline) in CASES.items():
        pairs = list(zip(costs[name], costs[baseline or name], strict=True))
        added = statistics.median(mine - base for mine, base in pairs)
        alone, whole = (
            statistics.median((mine + fixed) / (base + fixed) for mine, base in pairs)
            for fixed in (0.0, admission_us)
        )
        ledger_us = statistics.median(costs[name])
        print(f"{name:30}{ledger_us:8.1f}{added:8.1f}{alone:8.3f}{whole:16.3f}  {baseline or ''}")


def expire(bench: BenchLedger, count: int) -> None:
    """Let all open authorizations expire together, and report the largest and slowest block."""
    now_ms, outcomes, took_s = CREATED_MS + 2 * HOUR_MS, [0], [0.0]
    while sum(outcomes) < count and bench.ledger.state.record(DUE_MARK_KEY) is not None:
        seconds, result = bench.append((), now_ms)
        outcomes.append(len(result.outcomes))
        took_s.append(seconds)
    bound = NETWORK.genesis.parameters.block_transactions_max
    if max(outcomes) > bound or bench.open_count():
        raise SystemExit("expiry exceeded a block's bound, or left an authorization open")
    print(
        f"{sum(outcomes):,} authorizations expired in {len(outcomes) - 1} blocks: at most "
        f"{max(outcomes)} outcomes each (bound: {bound}), with a median of "
        f"{statistics.median(took_s) * 1e3:.0f} ms and at most {max(took_s) * 1e3:.0f} ms of CPU"
    )


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench controls", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=30, help="number of blocks per case")
    parser.add_argument("--accounts", type=int, default=200, help="number of active accounts")
    parser.add_argument(
        "--authorizations", type=int, default=100_000, help="at most 1,000 per account"
    )
    options = parser.parse_args(words)
    if options.rounds < 1 or options.accounts < 2:
        parser.error("--rounds must be at least 1, and --accounts at least 2")
    with tempfile.TemporaryDirectory(prefix="tallystick-controls-") as folder, ExitStack() as stack:
        benches = {}
        for name, (level, rows, _) in CASES.items():
            benches[name] = BenchLedger(Path(folder, name), level, options.accounts, rows)
            stack.enter_context(closing(benches[name].store))
        benches[OPEN].authorize(options.authorizations, CREATED_MS + 500)
        if benches[OPEN].open_count() != options.authorizations:
            parser.error("an account can have at most 1,000 authorizations; add --accounts")
        report(*measure(benches, options.rounds))
        expire(benches[OPEN], options.authorizations)
        print(describe_growth(state_growth(Path(folder, "growth"))))
    return 0
