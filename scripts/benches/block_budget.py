"""Measure the most expensive valid block of each transaction type, against a block of transfers.

Each type's transactions are tried on several shapes of account, with expiries and a netting pass
due in the same block. The time covers signature checks, validation, execution, hashing and
finalization on one thread, with empty caches. The slowest block of each type is then run in turn
with the baseline: a full block of transfers between distinct accounts that have no rules.
"""

import argparse
import statistics
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from benches.costly_blocks import BUILDERS, add_backlog, build_transfers
from benches.crafted_ledger import AccountProfile, BlockCost, CraftedBlock, CraftedLedger
from tallystick.contracts.protocol_levels import LEVELS, NEWEST
from tallystick.contracts.state_machine import allowed_transaction_types
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions.controls import LimitRow

RATIO_MAX: Final = 3

_REPORT: Final = 1
_PAYEE_ROWS: Final = tuple(LimitRow(3, 1 + n % 4, False, 0, _REPORT) for n in range(8))
_PAYER_ROWS: Final = tuple(LimitRow(1, 1 + n % 4, False, 2**32, _REPORT) for n in range(8))
_ASSESSED_ROWS: Final = (LimitRow(6, 0, False, 1, _REPORT, _REPORT),) * 8

SHAPES: Final = {
    "plain": AccountProfile(4_000),
    "24 payee rules": AccountProfile(1_000, rows=_PAYEE_ROWS),
    "24 payer rules": AccountProfile(1_000, rows=_PAYER_ROWS, counter_days=32),
    "24 score rules": AccountProfile(1_000, rows=_ASSESSED_ROWS),
    "64 balances": AccountProfile(1_000, assets=64),
    "64 busy assets": AccountProfile(500, assets=64, history_hours=24),
    "192 new counters": AccountProfile(300, assets=64, counter_days=0),
    "192 full counters": AccountProfile(100, 64, _PAYEE_ROWS, history_hours=24, counter_days=32),
}


class Candidate(NamedTuple):
    """A block of one transaction type, with the cost of a first run."""

    kind: type
    shape: str
    block: CraftedBlock
    cost: BlockCost

    def format_row(self, ratio: float) -> str:
        """Return the block's row of the table."""
        _, transactions, rejected, work, size_bytes = self.cost
        counts = f"{transactions:7}{rejected:9}{work:9}{size_bytes // 1000:8}"
        return f"{self.kind.__name__:16}{self.shape:20}{counts}{ratio:8.2f}"


def build_candidates(level: int, shape: str, kinds: Sequence[type]) -> Iterator[Candidate]:
    """Yield a block for each builder of `kinds`, on one shape of account."""
    crafted = CraftedLedger(level, SHAPES[shape], Parameters())
    add_backlog(crafted)
    prepared = crafted.snapshot()
    for kind in kinds:
        for build in BUILDERS[kind]:
            crafted.restore(prepared)
            block = crafted.build_longest_block(build(crafted))
            yield Candidate(kind, shape, block, block.measure())


def measure_ratio(block: CraftedBlock, baseline: CraftedBlock, rounds: int) -> float:
    """Return the median of the block's time divided by the baseline's, in alternating runs."""
    ratios = [block.measure().seconds / baseline.measure().seconds for _ in range(rounds)]
    return statistics.median(ratios)


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench budget", description=__doc__.splitlines()[0])
    parser.add_argument("--level", type=int, default=NEWEST, choices=range(6, NEWEST + 1))
    parser.add_argument("--rounds", type=int, default=5, help="paired runs per type")
    parser.add_argument("--kind", action="append", help="only this transaction type")
    parser.add_argument("--shape", action="append", choices=SHAPES, help="only this shape")
    parser.add_argument("--verbose", action="store_true", help="print every block")
    options = parser.parse_args(words)
    kinds = [kind for kind in BUILDERS if kind in allowed_transaction_types(LEVELS[options.level])]
    kinds = [kind for kind in kinds if kind.__name__ in (options.kind or [kind.__name__])]
    if not kinds or options.rounds < 1:
        parser.error("--kind must name a transaction type, and --rounds must be at least 1")
    plain = CraftedLedger(options.level, SHAPES["plain"], Parameters())
    baseline = plain.build_longest_block(build_transfers(plain))
    baseline_s = min(baseline.measure().seconds for _ in range(options.rounds))
    print(f"A full block of transfers takes {baseline_s * 1000:.0f} ms.")
    print(f"{'type':16}{'accounts':20}{'count':>7}{'rejected':>9}{'work':>9}{'kB':>8}{'ratio':>8}")
    slowest: dict[type, Candidate] = {}
    largest_bytes = 0
    for shape in options.shape or SHAPES:
        for candidate in build_candidates(options.level, shape, kinds):
            contenders = candidate, slowest.get(candidate.kind, candidate)
            slowest[candidate.kind] = max(contenders, key=lambda contender: contender.cost.seconds)
            largest_bytes = max(largest_bytes, candidate.cost.size_bytes)
            if options.verbose:
                print(
                    candidate.format_row(candidate.cost.seconds / baseline_s),
                    "(one run)",
                    flush=True,
                )
    ratios = []
    for candidate in slowest.values():
        ratios.append(measure_ratio(candidate.block, baseline, options.rounds))
        print(candidate.format_row(ratios[-1]), flush=True)
    print(f"Slowest block: {max(ratios):.2f} times the baseline. Largest: {largest_bytes:,} bytes.")
    return 0 if max(ratios) <= RATIO_MAX else 1
