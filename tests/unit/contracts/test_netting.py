"""Tests the value that netting settles, and that no queue makes it exceed its budget."""

import json
from collections.abc import Collection, Sequence
from itertools import combinations
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.contracts.queues.netting import STEPS_PER_PAYMENT, Obligation, choose
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.wire.transactions import Instruction
from tests.unit.contracts.banks import Banks
from tests.unit.contracts.ledger import PARAMETERS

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


def is_valid(funds: Sequence[int], payments: Sequence[Obligation], chosen: Collection[int]) -> bool:
    left, skipped = list(funds), set()
    for at, (debtor, creditor, amount, is_ordered) in enumerate(payments):
        if at in chosen:
            if debtor in skipped:
                return False
            left[debtor] -= amount
            left[creditor] += amount
        elif is_ordered:
            skipped.add(debtor)
    return min(left) >= 0


def funded_fronts(funds: Sequence[int], payments: Sequence[Obligation]) -> set[int]:
    """Return what settles one by one from the front of each queue."""
    released = set[int]()
    for _ in payments:
        for debtor in range(len(funds)):
            own = [at for at, e in enumerate(payments) if e.debtor == debtor and at not in released]
            if own and is_valid(funds, payments, released | {own[0]}):
                released.add(own[0])
    return released


@settings(max_examples=150, derandomize=True, deadline=None)
@given(CASES)
def test_a_small_case_gets_the_value_of_an_exhaustive_search(
    case: tuple[list[int], list[Obligation]],
) -> None:
    funds, payments = case
    first, positions = funded_fronts(funds, payments), range(len(payments))
    subsets = (set(each) for size in range(len(payments) + 1) for each in combinations(positions, size))  # fmt: skip
    best = max(
        sum(payments[at].amount_minor for at in each)
        for each in subsets
        if each >= first and is_valid(funds, payments, each)
    )
    choice = choose(funds, payments, 30_000)
    assert is_valid(funds, payments, choice.payments)
    assert first <= set(choice.payments)
    assert (sum(payments[at].amount_minor for at in choice.payments), choice.is_final) == (best, True)  # fmt: skip


@pytest.mark.parametrize("seed", range(40))
def test_the_smallest_budget_still_gives_a_valid_set(seed: int) -> None:
    draw = Random(seed)
    banks = draw.choice((2, 5, 30))
    funds = [draw.randrange(50) for _ in range(banks)]
    payments = [
        Obligation(*draw.sample(range(banks), 2), draw.randint(1, 100), at < seed)
        for at in range(draw.choice((20, 150)))
    ]
    steps_max = STEPS_PER_PAYMENT * len(payments) * draw.choice((1, 10))
    choice = choose(funds, payments, steps_max)
    assert choice.steps <= steps_max
    assert is_valid(funds, payments, set(choice.payments))


def value_of(payments: Sequence[Instruction], ids: Collection[bytes]) -> int:
    return sum(each.legs[0].amount_minor for each in payments if each.id in ids)


@pytest.mark.parametrize("level", [6, 7])
@pytest.mark.parametrize("at_entry", [True, False])
def test_the_ledger_settles_the_optimum_of_each_published_case(
    shared_vectors: Path, at_entry: bool, level: int
) -> None:
    for case in json.loads((shared_vectors / "lsm/cases.json").read_text())["cases"]:
        banks, number = Banks(case["opening"], level), case["banks"].index
        timed = {} if at_entry else {"earliest_ms": banks.ledger.time_ms + 60_000}
        payments = [
            banks.pays(number(each["debtor"]), number(each["creditor"]), each["amount"], **timed)
            for each in case["obligations"]
        ]
        settled = banks.settled_by(*payments) + banks.settled_by(after_ms=60_000)
        assert value_of(payments, settled) == case["optimum"]["value"], case["case"]
        assert settled or banks.balances() == case["opening"]


def generated(draw: Random, banks: int, count: int) -> tuple[list[int], list[tuple[int, ...]]]:
    payments = [
        (*draw.sample(range(banks), 2), int(draw.lognormvariate(8, 1)) + 1) for _ in range(count)
    ]
    return [draw.randrange(1_000) for _ in range(banks)], payments


@pytest.mark.parametrize(
    ("number", "at_once"),
    [(0, False), (1, True)]
    + [pytest.param(n, once, marks=pytest.mark.slow) for n, once in ((0, True), (1, False), (2, True), (2, False))],
)  # fmt: skip
def test_twenty_banks_with_little_money_settle_most_of_2000_payments(
    number: int, at_once: bool
) -> None:
    """The payments either become due together, or arrive in full blocks with passes in between."""
    draw = Random(1)
    for _ in range(40):
        generated(draw, 5, 20)
    opening, amounts = [generated(draw, 20, 2_000) for _ in range(3)][number]
    banks, settled = Banks(opening), set[bytes]()
    earliest_ms = at_once * (banks.ledger.time_ms + 4_000)
    payments = [banks.pays(a, b, amount, earliest_ms=earliest_ms) for a, b, amount in amounts]
    for first in range(0, 4 * INSTRUCTIONS_PER_BLOCK, INSTRUCTIONS_PER_BLOCK):
        settled.update(banks.settled_by(*payments[first : first + INSTRUCTIONS_PER_BLOCK]))
        assert all(each.steps <= PARAMETERS.block_work_max for each in banks.passes)
    assert value_of(payments, settled) >= 0.85 * sum(each[2] for each in amounts)


@pytest.mark.parametrize("priority", [0, 2])
def test_a_full_queue_does_not_keep_other_banks_in_gridlock(priority: int) -> None:
    banks = Banks([0, 0, 0, 0], block_work_max=10)
    banks.play(*(banks.pays(0, 1 + at % 3, 1 + at, priority=priority) for at in range(1_000)))
    ring = [banks.pays(1 + at, 1 + (at + 1) % 3, 500) for at in range(3)]
    assert banks.settled_by(*ring) == [each.id for each in ring]
    assert banks.passes[0].steps <= 4_000


def test_passes_rotate_until_they_have_seen_every_bank_and_every_payment() -> None:
    """No pass can read all queues, and only the last payment of the last one can settle."""
    banks = Banks([0] * 8, block_work_max=4_000)
    payments = [banks.pays(bank, 0, 10**6) for bank in range(1, 8) for _ in range(300)]
    banks.play(*payments, small := banks.pays(7, 0, 5))
    settled, steps = banks.settled_by(banks.funds(7, 5)), []
    while banks.passes:
        steps.append(banks.passes[0].steps)
        settled += banks.settled_by()
    assert settled == [small.id]
    assert max(steps) <= 4_000
    assert len(steps) < 100


def test_passes_pause_in_proportion_to_their_work() -> None:
    banks = Banks([0, 0])
    banks.play(*(banks.pays(0, 1, 1) for _ in range(1_000)))
    assert not banks.settled_by(banks.funds(0, 1), after_ms=999)
    assert len(banks.settled_by(after_ms=1)) == 1
    pause_ms = (banks.passes[0].steps + 6 * 1_000) // 100
    assert not banks.settled_by(banks.funds(0, 1), after_ms=pause_ms - 1)
    assert len(banks.settled_by(after_ms=1)) == 1


def test_outcomes_without_a_transaction_share_one_budget() -> None:
    banks = Banks([0, 0], block_transactions_max=8)
    payments = [banks.pays(0, 1, 1) for _ in range(20)]
    for first in range(0, 20, 5):
        banks.play(*payments[first : first + 5])
    later = banks.play(banks.funds(0, 20), *map(banks.cancels, payments[:3]))[4:]
    assert [each.cause for each in later] == [Cause.CANCELLED] * 3 + [Cause.FUNDED] * 5
    rest = [each for _ in range(3) for each in banks.play() if each.status == Status.SETTLED]
    assert (len(rest), banks.balances()) == (12, [3, 17])


def test_one_asset_is_netted_per_block_and_an_unchanged_queue_is_left_alone() -> None:
    banks = Banks([0, 0])
    rings = [banks.pays(a, 1 - a, 9, asset) for asset in ("EUR", "USD") for a in (0, 1)]
    assert banks.settled_by(*rings) == [each.id for each in rings[:2]]
    assert banks.settled_by(after_ms=1) == [each.id for each in rings[2:]]
    banks.play(banks.pays(0, 1, 9))
    assert banks.passes
    banks.play(banks.funds(1, 5), banks.funds(0, 5, "EUR"))
    assert not banks.passes


def test_debtors_take_turns_if_a_pass_has_fewer_candidates_than_debtors() -> None:
    banks = Banks([0] * 6, block_transactions_max=2)
    for bank in range(1, 6):
        banks.play(banks.pays(bank, 0, 9), banks.pays(bank, 0, 9))
    banks.play(short := banks.pays(0, 1, 5))
    settled = banks.settled_by(banks.funds(0, 5))
    while banks.passes:
        settled += banks.settled_by()
    assert settled == [short.id]
