"""Compare the value that netting settles with the optimum of an integer program.

Each case runs through the ledger's own code at the newest protocol level. Its payments become due
together, and blocks follow until no pass is due. The solver is HiGHS, through SciPy.
"""

import statistics
from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

import numpy as np
from msgspec.structs import replace
from scipy.optimize import Bounds, LinearConstraint, milp

from benches.runner import BenchParser
from tallystick.services.liquidity.ledger import START_MS, SimulatedLedger
from tallystick.services.liquidity.payment_day import DayPayment

BLOCK_MS: Final = 1_000
SIZES: Final = ((5, 40), (10, 100), (10, 300), (20, 1_000))
"""The banks and the payments of each row."""
LIQUIDITY_PERCENTS: Final = (10, 50)


class NettingCase(NamedTuple):
    """Banks' opening balances, and their queued payments as (debtor, creditor, minor units)."""

    opening_minor: list[int]
    payments: list[tuple[int, int, int]]


def generate_case(
    seed: int, bank_count: int, payment_count: int, liquidity_percent: int
) -> NettingCase:
    """Return random payments of log-normal amounts.

    Each bank has `liquidity_percent` of its net outflow, so at 100 all payments can settle.
    """
    rng = Random(seed)
    outflows = [0] * bank_count
    queued = []
    for _ in range(payment_count):
        debtor, creditor = rng.sample(range(bank_count), 2)
        amount_minor = int(rng.lognormvariate(8, 1)) + 1
        queued.append((debtor, creditor, amount_minor))
        outflows[debtor] += amount_minor
        outflows[creditor] -= amount_minor
    return NettingCase([max(0, outflow) * liquidity_percent // 100 for outflow in outflows], queued)


def solve_optimum(case: NettingCase, nodes_max: int) -> tuple[int, int]:
    """Return the value of the solver's best set, and its proven upper bound on any set's value."""
    amounts = np.array([amount_minor for _, _, amount_minor in case.payments])
    outflows = np.zeros((len(case.opening_minor), len(amounts)))
    for position, (debtor, creditor, amount_minor) in enumerate(case.payments):
        outflows[debtor, position], outflows[creditor, position] = amount_minor, -amount_minor
    result = milp(
        -amounts,
        integrality=np.ones(len(amounts)),
        bounds=Bounds(0, 1),
        constraints=LinearConstraint(outflows, ub=case.opening_minor),
        options={"node_limit": nodes_max, "mip_rel_gap": 0.001},
    )
    return round(-result.fun), round(-result.mip_dual_bound)


def settle_case(case: NettingCase) -> tuple[int, int]:
    """Return the value that the ledger settles, and the blocks until its last settlement."""
    ledger = SimulatedLedger(case.opening_minor)
    instructions = [
        replace(
            ledger.build_instruction(number, DayPayment(0, *payment)),
            earliest_ms=START_MS + BLOCK_MS,
        )
        for number, payment in enumerate(case.payments, start=len(case.opening_minor))
    ]
    ledger.execute(instructions, 0)
    value_minor = last_block = block = 0
    while (result := ledger.execute([], (block := block + 1) * BLOCK_MS)[0]).passes:
        value_minor += sum(sum(ended_payment.moved) for ended_payment in result.resolved_payments)
        last_block = block if result.resolved_payments else last_block
    return value_minor, last_block


def format_case_results(cases: Sequence[NettingCase], nodes_max: int) -> str:
    """Return the table cells for cases of one size."""
    shares, gaps, blocks = [], [], []
    for case in cases:
        best_minor, bound_minor = solve_optimum(case, nodes_max)
        value_minor, last_block = settle_case(case)
        shares.append(value_minor / bound_minor if bound_minor else 1.0)
        gaps.append(1 - best_minor / bound_minor if bound_minor else 0.0)
        blocks.append(last_block)
    return f"{statistics.fmean(shares):8.1%}{min(shares):8.1%}{max(gaps):12.1%}{max(blocks):8}"


def main(words: list[str]) -> int:
    parser = BenchParser("netting", __doc__, has_json=False)
    parser.add_number("--cases", 10, "number of cases per row", 1)
    parser.add_number("--nodes", 200, "the solver's limit on search nodes", 1)
    options = parser.parse_args(words)
    print("Settled value as a share of the solver's upper bound.")
    print(f"banks  payments  liquidity{'mean':>8}{'lowest':>8}{'solver gap':>12}{'blocks':>8}")
    for banks, payments in SIZES:
        for percent in LIQUIDITY_PERCENTS:
            cases = [generate_case(seed, banks, payments, percent) for seed in range(options.cases)]
            cells = format_case_results(cases, options.nodes)
            print(f"{banks:5}{payments:10}{percent:10}%{cells}", flush=True)
    return 0
