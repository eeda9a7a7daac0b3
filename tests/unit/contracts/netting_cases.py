"""Random queues, the value that netting settles in them, and the optimum of an integer program.

Each case runs through the ledger's own code at the newest protocol level. Its payments become due
together, and blocks follow until no pass is due. The solver is HiGHS, through SciPy.
"""

from random import Random
from typing import Final, NamedTuple

import numpy as np
from msgspec.structs import replace
from scipy.optimize import Bounds, LinearConstraint, milp

from tallystick.services.liquidity.ledger import START_MS, SimulatedLedger
from tallystick.services.liquidity.payment_day import DayPayment

BLOCK_MS: Final = 1_000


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


def settle_case(case: NettingCase) -> int:
    """Return the value that the ledger settles."""
    ledger = SimulatedLedger(case.opening_minor)
    instructions = [
        replace(
            ledger.build_instruction(number, DayPayment(0, *payment)),
            earliest_ms=START_MS + BLOCK_MS,
        )
        for number, payment in enumerate(case.payments, start=len(case.opening_minor))
    ]
    ledger.execute(instructions, 0)
    value_minor = block = 0
    while (result := ledger.execute([], (block := block + 1) * BLOCK_MS)[0]).passes:
        value_minor += sum(sum(ended_payment.moved) for ended_payment in result.resolved_payments)
    return value_minor
