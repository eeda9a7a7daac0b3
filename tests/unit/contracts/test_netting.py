"""Tests the value that netting settles, and that no queue makes it exceed its budget.

Most tests are about the algorithm of level 6. `test_group_netting.py` tests its successor.
"""

import json
from collections.abc import Collection, Sequence
from itertools import combinations
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.queues.netting import STEPS_PER_PAYMENT, Obligation, choose_payments
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire.transactions import Instruction
from tests.unit.contracts.banks import BanksLedger
from tests.unit.contracts.ledger import PARAMETERS
from tests.unit.contracts.netting_model import is_valid_selection

INSTRUCTIONS_PER_BLOCK = 740
"""How many fit into a block with the default work limit."""

CASES = st.tuples(
    st.lists(st.integers(0, 6), min_size=4, max_size=4),
    st.lists(
        st.tuples(st.permutations(range(4)), st.integers(1, 12), st.integers(0, 3)), max_size=9
    ).map(
        lambda drawn: sorted(
            (Obligation(pair[0], pair[1], amount, not kind) for pair, amount, kind in drawn),
            key=lambda each: not each.is_ordered,
        )
    ),
)


def settle_funded_fronts(funds: Sequence[int], payments: Sequence[Obligation]) -> set[int]:
    """Return what settles one by one from the front of each queue."""
    released = set[int]()
    for _ in payments:
        for debtor in range(len(funds)):
            queue = [
                index
                for index, payment in enumerate(payments)
                if payment.debtor == debtor and index not in released
            ]
            if queue and is_valid_selection(funds, payments, released | {queue[0]}):
                released.add(queue[0])
    return released


@settings(max_examples=150, derandomize=True, deadline=None)
@given(CASES)
def test_small_case_matches_exhaustive_search(
    case: tuple[list[int], list[Obligation]],
) -> None:
    funds, payments = case
    fronts, positions = settle_funded_fronts(funds, payments), range(len(payments))
    subsets = (
        set(subset) for size in range(len(payments) + 1) for subset in combinations(positions, size)
    )
    best = max(
        sum(payments[index].amount_minor for index in subset)
        for subset in subsets
        if subset >= fronts and is_valid_selection(funds, payments, subset)
    )
    choice = choose_payments(funds, payments, 30_000)
    assert is_valid_selection(funds, payments, choice.payments)
    assert fronts <= set(choice.payments)
    assert (sum(payments[index].amount_minor for index in choice.payments), choice.is_final) == (
        best,
        True,
    )


@pytest.mark.parametrize("seed", range(40))
def test_smallest_budget_gives_valid_selection(seed: int) -> None:
    rng = Random(seed)
    banks = rng.choice((2, 5, 30))
    funds = [rng.randrange(50) for _ in range(banks)]
    payments = [
        Obligation(*rng.sample(range(banks), 2), rng.randint(1, 100), index < seed)
        for index in range(rng.choice((20, 150)))
    ]
    steps_max = STEPS_PER_PAYMENT * len(payments) * rng.choice((1, 10))
    choice = choose_payments(funds, payments, steps_max)
    assert choice.steps <= steps_max
    assert is_valid_selection(funds, payments, set(choice.payments))


def total_value(payments: Sequence[Instruction], ids: Collection[bytes]) -> int:
    return sum(payment.legs[0].amount_minor for payment in payments if payment.id in ids)


@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("at_entry", [True, False])
def test_ledger_settles_optimum_of_published_cases(
    shared_vectors: Path, at_entry: bool, level: int
) -> None:
    for case in json.loads((shared_vectors / "lsm/cases.json").read_text())["cases"]:
        banks, bank_index = BanksLedger(case["opening"], level), case["banks"].index
        timing = {} if at_entry else {"earliest_ms": banks.ledger.time_ms + 60_000}
        payments = [
            banks.pays(
                bank_index(obligation["debtor"]),
                bank_index(obligation["creditor"]),
                obligation["amount"],
                **timing,
            )
            for obligation in case["obligations"]
        ]
        settled = banks.execute_for_settled_ids(*payments) + banks.execute_for_settled_ids(
            after_ms=60_000
        )
        assert total_value(payments, settled) == case["optimum"]["value"], case["case"]
        assert settled or banks.read_balances() == case["opening"]


def generate_case(rng: Random, banks: int, count: int) -> tuple[list[int], list[tuple[int, ...]]]:
    payments = [
        (*rng.sample(range(banks), 2), int(rng.lognormvariate(8, 1)) + 1) for _ in range(count)
    ]
    return [rng.randrange(1_000) for _ in range(banks)], payments


@pytest.mark.parametrize(
    ("number", "at_once"),
    [(0, False), (1, True)]
    + [
        pytest.param(n, once, marks=pytest.mark.long)
        for n, once in ((0, True), (1, False), (2, True), (2, False))
    ],
)
def test_illiquid_banks_settle_most_of_2000_payments(number: int, at_once: bool) -> None:
    """The payments either become due together, or arrive in full blocks with passes in between."""
    rng = Random(1)
    for _ in range(40):
        generate_case(rng, 5, 20)
    opening, amounts = [generate_case(rng, 20, 2_000) for _ in range(3)][number]
    banks, settled = BanksLedger(opening, level=6), set[bytes]()
    earliest_ms = at_once * (banks.ledger.time_ms + 4_000)
    payments = [
        banks.pays(debtor, creditor, amount, earliest_ms=earliest_ms)
        for debtor, creditor, amount in amounts
    ]
    for offset in range(0, 4 * INSTRUCTIONS_PER_BLOCK, INSTRUCTIONS_PER_BLOCK):
        settled.update(
            banks.execute_for_settled_ids(*payments[offset : offset + INSTRUCTIONS_PER_BLOCK])
        )
        assert all(netting_pass.steps <= PARAMETERS.block_work_max for netting_pass in banks.passes)
    assert total_value(payments, settled) >= 0.85 * sum(entry[2] for entry in amounts)


@pytest.mark.parametrize("priority", [0, 2])
def test_full_queue_does_not_block_other_banks(priority: int) -> None:
    banks = BanksLedger([0, 0, 0, 0], level=6, block_work_max=10)
    banks.execute(
        *(banks.pays(0, 1 + index % 3, 1 + index, priority=priority) for index in range(1_000))
    )
    ring = [banks.pays(1 + index, 1 + (index + 1) % 3, 500) for index in range(3)]
    assert banks.execute_for_settled_ids(*ring) == [payment.id for payment in ring]
    assert banks.passes[0].steps <= 4_000


def test_netting_passes_rotate_through_all_banks_and_payments() -> None:
    """No pass can read all queues, and only the last payment of the last one can settle."""
    banks = BanksLedger([0] * 8, level=6, block_work_max=4_000)
    payments = [banks.pays(bank, 0, 10**6) for bank in range(1, 8) for _ in range(300)]
    banks.execute(*payments, small := banks.pays(7, 0, 5))
    settled, steps = banks.execute_for_settled_ids(banks.build_funding(7, 5)), []
    while banks.passes:
        steps.append(banks.passes[0].steps)
        settled += banks.execute_for_settled_ids()
    assert settled == [small.id]
    assert max(steps) <= 4_000
    assert len(steps) < 100


def test_delay_between_netting_passes_is_proportional_to_cost() -> None:
    banks = BanksLedger([0, 0], level=6)
    banks.execute(*(banks.pays(0, 1, 1) for _ in range(1_000)))
    assert not banks.execute_for_settled_ids(banks.build_funding(0, 1), after_ms=999)
    assert len(banks.execute_for_settled_ids(after_ms=1)) == 1
    pause_ms = (banks.passes[0].steps + 6 * 1_000) // 100
    assert not banks.execute_for_settled_ids(banks.build_funding(0, 1), after_ms=pause_ms - 1)
    assert len(banks.execute_for_settled_ids(after_ms=1)) == 1


def test_end_of_block_outcomes_share_one_budget() -> None:
    banks = BanksLedger([0, 0], level=6, block_transactions_max=8)
    payments = [banks.pays(0, 1, 1) for _ in range(20)]
    for offset in range(0, 20, 5):
        banks.execute(*payments[offset : offset + 5])
    outcomes = banks.execute(
        banks.build_funding(0, 20), *map(banks.build_cancellation, payments[:3])
    )[4:]
    assert [outcome.cause for outcome in outcomes] == [Cause.CANCELLED] * 3 + [Cause.FUNDED] * 5
    remaining = [
        outcome for _ in range(3) for outcome in banks.execute() if outcome.status == Status.SETTLED
    ]
    assert (len(remaining), banks.read_balances()) == (12, [3, 17])


def test_one_asset_is_netted_per_block_only_after_change() -> None:
    banks = BanksLedger([0, 0], level=6)
    rings = [
        banks.pays(debtor, 1 - debtor, 9, asset) for asset in ("EUR", "USD") for debtor in (0, 1)
    ]
    assert banks.execute_for_settled_ids(*rings) == [payment.id for payment in rings[:2]]
    assert banks.execute_for_settled_ids(after_ms=1) == [payment.id for payment in rings[2:]]
    banks.execute(banks.pays(0, 1, 9))
    assert banks.passes
    banks.execute(banks.build_funding(1, 5), banks.build_funding(0, 5, "EUR"))
    assert not banks.passes


def test_debtors_take_turns_when_candidates_are_limited() -> None:
    banks = BanksLedger([0] * 6, level=6, block_transactions_max=2)
    for bank in range(1, 6):
        banks.execute(banks.pays(bank, 0, 9), banks.pays(bank, 0, 9))
    banks.execute(unfunded := banks.pays(0, 1, 5))
    settled = banks.execute_for_settled_ids(banks.build_funding(0, 5))
    while banks.passes:
        settled += banks.execute_for_settled_ids()
    assert settled == [unfunded.id]
