"""Tests the promises of level 7's netting, as seeded properties on long queues."""

from collections.abc import Sequence
from itertools import combinations, product
from random import Random

import pytest
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.queues.cycles import CycleSearch, estimate_debtor_steps
from tallystick.contracts.queues.groups import drop_unfundable_payments, split_into_groups
from tallystick.contracts.queues.netting import Obligation
from tallystick.contracts.queues.pass_budget import PassBudget
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, ReplaceKeys
from tallystick.wallet.core.advice import get_advice
from tests.unit.contracts.banks import BanksLedger, business_day
from tests.unit.contracts.ledger import fake_public_key, rejection_reason
from tests.unit.contracts.netting_cases import generate_case, settle_case, solve_optimum
from tests.unit.contracts.netting_model import is_valid_selection

DAY = replace(business_day(0), interbank_cutoff_ms=business_day(0).close_ms)
SMALLEST_BUDGET = {"block_work_max": 16_000}
STUCK_MINOR = 10**6

Payments = Sequence[tuple[int, int, int]]


def queue_together(banks: BanksLedger, payments: Payments, due_ms: int = 0) -> list[Instruction]:
    """Queue payments that become due at `due_ms`, or else a second after the latest block."""
    due_ms = due_ms or banks.ledger.time_ms + 1_000
    instructions = [banks.pays(*payment, earliest_ms=due_ms) for payment in payments]
    unsent = instructions
    while unsent:
        outcomes = banks.execute(*unsent[:500], after_ms=0)
        assert {outcome.status for outcome in outcomes} == {Status.QUEUED}
        unsent = unsent[len(outcomes) :]
    return instructions


def run_until_idle(banks: BanksLedger) -> dict[bytes, int]:
    """Run a block every second until no pass is due. Return each settled id with its block."""
    budget, settled = PassBudget.from_parameters(banks.ledger.genesis.parameters), {}
    for block in range(1, 1_000):
        settled |= dict.fromkeys(banks.execute_for_settled_ids(), block)
        assert sum(report.steps for report in banks.passes) <= budget.steps
        if not banks.passes:
            return settled
    raise AssertionError("the passes never end")


def build_stuck_ring(rng: Random, members: Sequence[int], count: int) -> Payments:
    """Return payments among banks without funds, none of which can settle.

    Every bank receives enough for any single payment. But the first bank pays one cent more than
    a multiple of `STUCK_MINOR`, and the others pay multiples, so no set balances.
    """
    payments = []
    for number in range(count):
        index = number % len(members)
        amount_minor = STUCK_MINOR * rng.randint(2, 9) + (index == 0)
        payments.append((members[index], members[(index + 1) % len(members)], amount_minor))
    return payments


def random_obligations(rng: Random, banks: int, count: int) -> list[Obligation]:
    payments = [
        Obligation(*rng.sample(range(banks), 2), rng.randint(1, 30), rng.random() < 0.1)
        for _ in range(count)
    ]
    return sorted(payments, key=lambda payment: not payment.is_ordered)


@pytest.mark.parametrize("seed", range(30))
def test_only_unfundable_payments_are_dropped(seed: int) -> None:
    rng = Random(seed)
    funds, payments = [rng.randrange(8) for _ in range(4)], random_obligations(rng, 4, 9)
    remaining = {
        position
        for queue in drop_unfundable_payments(funds, payments).values()
        for position in queue
    }
    for size in range(1, len(payments) + 1):
        for subset in combinations(range(len(payments)), size):
            assert remaining.issuperset(subset) or not is_valid_selection(funds, payments, subset)


def test_one_way_payments_do_not_join_large_groups() -> None:
    pair = [Obligation(0, 1, 5, False), Obligation(1, 0, 5, False)]
    ring = [Obligation(2, 3, 5, False), Obligation(3, 2, 5, False), Obligation(2, 0, 1, False)]
    for repeats, expected in ((10, [[0, 1, 2, 3]]), (11, [[0, 1], [2, 3]])):
        payments = pair + ring * repeats
        groups = split_into_groups(payments, drop_unfundable_payments([0, 0, 1, 0], payments))
        assert sorted(map(list, groups)) == expected


@pytest.mark.parametrize("seed", range(60))
def test_cycle_search_agrees_with_exhaustive_search(seed: int) -> None:
    rng = Random(seed)
    funds, payments = [rng.randrange(2) for _ in range(5)], random_obligations(rng, 5, 14)
    queues = {
        debtor: [position for position, payment in enumerate(payments) if payment.debtor == debtor]
        for debtor in range(5)
    }

    def is_covered_cycle(positions: Sequence[int]) -> bool:
        debtors = [payments[position].debtor for position in positions]
        creditors = [payments[position].creditor for position in positions]
        is_cycle = len(set(debtors)) == len(debtors) and creditors == [*debtors[1:], debtors[0]]
        return (is_cycle or len(positions) == 1) and is_valid_selection(funds, payments, positions)

    for debtor, queue in queues.items():
        later_positions = [
            position for position, payment in enumerate(payments) if payment.debtor > debtor
        ]
        options = (product(queue, *[later_positions] * others) for others in range(3))
        exists = any(is_covered_cycle(option) for size in options for option in size)
        search = CycleSearch(funds, payments, queues)
        index_steps, cycles = search.steps, list(search.find_cycles(debtor))
        assert bool(cycles) == exists
        assert all(is_valid_selection(funds, payments, cycle) for cycle in cycles)
        assert search.steps - index_steps <= estimate_debtor_steps(payments, queues)


@pytest.mark.parametrize(
    ("seed", "count", "stuck"),
    [(0, 40, 34), (1, 40, 300), (2, 100, 32), (3, 200, 100)]
    + [pytest.param(seed, 1_000, 2_000, marks=pytest.mark.long) for seed in (4, 5)],
)
def test_stuck_payments_do_not_affect_other_banks(seed: int, count: int, stuck: int) -> None:
    """Banks 0 to 3 have no funds. They pay each other, and bank 4 pays every other bank."""
    rng, case = Random(seed), generate_case(seed, 6, count, 10)
    honest = [(debtor + 5, creditor + 5, amount) for debtor, creditor, amount in case.payments]
    unrelated = [*build_stuck_ring(rng, (0, 1), stuck), *build_stuck_ring(rng, (2, 3), stuck)]
    unrelated += [(4, creditor, 1) for creditor in range(5, 11)]
    results = []
    for others in ([], unrelated):
        banks = BanksLedger([0] * 5 + case.opening_minor, 7)
        instructions = queue_together(banks, [*honest, *others])
        settled = run_until_idle(banks)
        results.append(
            [index for index, instruction in enumerate(instructions) if instruction.id in settled]
        )
    assert results[0] == results[1] != []


def settled_value(opening_minor: Sequence[int], payments: Payments, level: int = 7) -> int:
    banks = BanksLedger(opening_minor, level)
    instructions = queue_together(banks, payments)
    settled = {id_ for _ in range(8) for id_ in banks.execute_for_settled_ids()}
    return sum(
        instruction.legs[0].amount_minor
        for instruction in instructions
        if instruction.id in settled
    )


@pytest.mark.parametrize(("seed", "count"), [(8, 12), (9, 20), (83, 20)])
def test_short_queues_settle_as_much_as_at_level_6(seed: int, count: int) -> None:
    """Dropping the front of a queue must not let a later payment take the funds of a gridlock."""
    case = generate_case(seed, 6, count, 10)
    values = [settled_value(case.opening_minor, case.payments, level) for level in (6, 7)]
    assert values[1] >= values[0] > 0


@pytest.mark.parametrize(
    ("seed", "count", "stuck"), [(11, 20, 12), (17, 24, 8), (58, 24, 40), (79, 12, 40)]
)
def test_unfunded_circular_debts_do_not_delay_other_banks(
    seed: int, count: int, stuck: int
) -> None:
    """Banks 0 and 1 have no funds but owe each other large amounts, and bank 0 pays the others."""
    rng, case = Random(seed), generate_case(seed, 6, count, 10)
    honest = [(debtor + 2, creditor + 2, amount) for debtor, creditor, amount in case.payments]
    largest_minor = max(amount for _, _, amount in honest)
    unfunded = [(0, rng.randrange(2, 8), rng.randint(2, largest_minor)) for _ in range(stuck // 2)]
    others = [*build_stuck_ring(rng, (0, 1), stuck // 2), *unfunded]
    opening_minor = [0, 0, *case.opening_minor]
    assert settled_value(opening_minor, [*honest, *others]) == settled_value(opening_minor, honest)


def test_oversized_queues_do_not_split_unrelated_gridlock() -> None:
    rng, banks = Random(0), BanksLedger([0] * 12, 7, **SMALLEST_BUDGET)
    ring = [(debtor, (debtor + 2) % 12, 50) for debtor in range(0, 12, 2)]
    stuck = [
        payment for low in (1, 5, 9) for payment in build_stuck_ring(rng, (low, low + 2), 2_000)
    ]
    instructions = queue_together(banks, [*ring, *stuck])
    assert run_until_idle(banks).keys() == {instruction.id for instruction in instructions[:6]}


def build_hidden_cycle(
    rng: Random, debtors: int, count: int, length: int
) -> tuple[Payments, list[int]]:
    """Return one connected set of stuck payments with a cycle inside, and the cycle's positions."""
    payments = list(build_stuck_ring(rng, range(debtors), count - length))
    members = rng.sample(range(debtors), length)
    cycle = [(debtor, members[index - 1], 77) for index, debtor in enumerate(members)]
    for payment in cycle:
        payments.insert(rng.randint(len(payments) // 2, len(payments)), payment)
    return payments, [payments.index(payment) for payment in cycle]


@pytest.mark.parametrize("length", [2, 3])
@pytest.mark.parametrize(
    ("seed", "debtors", "count"),
    [
        (0, 4, 40),
        (1, 12, 200),
        (2, 3, 1_000),
        (3, 40, 1_000),
        pytest.param(4, 5, 4_900, marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize("level", [7, NEWEST])
def test_funded_cycle_settles_within_one_block_per_debtor(
    seed: int, debtors: int, count: int, length: int, level: int
) -> None:
    payments, positions = build_hidden_cycle(Random(seed), debtors, count, length)
    banks = BanksLedger([0] * debtors, level)
    instructions = queue_together(banks, payments)
    settled = run_until_idle(banks)
    cycle_ids = {instructions[position].id for position in positions}
    assert cycle_ids <= settled.keys(), "the cycle did not settle"
    assert max(settled[id_] for id_ in cycle_ids) <= debtors


def test_funded_cycle_settles_despite_oversized_queues() -> None:
    payments, positions = build_hidden_cycle(Random(0), 6, 5_900, 3)
    banks = BanksLedger([0] * 6, 7, **SMALLEST_BUDGET)
    instructions = queue_together(banks, payments)
    assert run_until_idle(banks).keys() == {instructions[position].id for position in positions}


def test_offsetting_payments_settle_under_continuous_load() -> None:
    payments, positions = build_hidden_cycle(Random(0), 4, 1_000, 2)
    banks, settled = BanksLedger([0] * 4, 7), set[bytes]()
    instructions = queue_together(banks, payments)
    for _ in range(4):
        settled.update(banks.execute_for_settled_ids(banks.pays(0, 1, 3), banks.pays(1, 0, 3)))
    assert {instructions[position].id for position in positions} <= settled


def test_offsetting_payments_wait_behind_urgent_payment() -> None:
    banks = BanksLedger([0] * 3, 7)
    queue_together(banks, build_stuck_ring(Random(0), (0, 1), 60))
    urgent, pair = banks.pays(0, 2, 5, priority=2), [banks.pays(0, 1, 7), banks.pays(1, 0, 7)]
    assert not banks.execute_for_settled_ids(urgent, *pair)
    assert not run_until_idle(banks)
    settled = {*banks.execute_for_settled_ids(banks.build_funding(0, 5)), *run_until_idle(banks)}
    assert settled == {instruction.id for instruction in (urgent, *pair)}


@pytest.mark.parametrize(
    ("banks", "count", "share_min"),
    [
        (5, 40, 0.5),
        pytest.param(10, 300, 0.85, marks=pytest.mark.long),
        pytest.param(20, 1_000, 0.85, marks=pytest.mark.long),
    ],
)
def test_netting_settles_close_to_optimal_amount(banks: int, count: int, share_min: float) -> None:
    case = generate_case(0, banks, count, 50)
    _, bound_minor = solve_optimum(case, nodes_max=1)
    assert share_min * bound_minor <= settle_case(case) <= bound_minor


def close_day(banks: BanksLedger) -> dict[bytes, RejectReason | None]:
    """Run blocks from the close until no payment is queued. Return each payment's reason."""
    budget, reasons = PassBudget.from_parameters(banks.ledger.genesis.parameters), {}
    for block in range(500):
        outcomes = banks.execute(at_ms=DAY.close_ms + block)
        assert sum(report.steps for report in banks.passes) <= budget.steps
        reasons |= {outcome.id: rejection_reason(outcome) for outcome in outcomes}
        if banks.ledger.record(b"queues") is None:
            return reasons
    raise AssertionError("the last netting never ends")


@pytest.mark.parametrize(
    ("seed", "count"),
    [(0, 40), (1, 150), *(pytest.param(n, 1_000, marks=pytest.mark.long) for n in (2, 3))],
)
def test_day_close_settles_same_payments_as_unlimited_netting_passes(seed: int, count: int) -> None:
    case = generate_case(seed, 8, count, 20)
    open_banks, closing = BanksLedger(case.opening_minor, 7), BanksLedger(case.opening_minor, 7)
    instructions = queue_together(open_banks, case.payments)
    settled = run_until_idle(open_banks)
    expected = [
        None if instruction.id in settled else RejectReason.UNSETTLED_AT_CLOSE
        for instruction in instructions
    ]
    closing.execute(closing.build_set_calendar(DAY))
    instructions = queue_together(closing, case.payments, DAY.close_ms - 1)
    reasons = close_day(closing)
    assert [reasons[instruction.id] for instruction in instructions] == expected


def test_final_netting_ends_despite_key_and_balance_changes() -> None:
    banks = BanksLedger([0] * 3, 7)
    banks.execute(banks.build_set_calendar(DAY))
    queue_together(banks, build_stuck_ring(Random(0), (0, 1), 60), DAY.close_ms - 1)
    for block in range(30):
        keys = tuple(sorted((fake_public_key("bank 0"), fake_public_key(f"spare {block}"))))
        rekey = banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1)
        banks.execute(rekey, banks.build_funding(2, 1), at_ms=DAY.close_ms + block)
    assert not banks.queue(0)


def test_next_day_waits_for_final_netting() -> None:
    banks = BanksLedger([0, 0, 9], 7, block_transactions_max=4)
    banks.execute(banks.build_set_calendar(DAY, replace(business_day(1), open_ms=DAY.close_ms)))
    funded = [banks.pays(0, 1, 5) for _ in range(8)]
    banks.execute(*funded[:4])
    banks.execute(*funded[4:])
    new_payment = banks.pays(2, 1, 1)
    outcomes = banks.execute(banks.build_funding(0, 40), new_payment, at_ms=DAY.close_ms)
    assert rejection_reason(outcomes[1]) is RejectReason.AWAITING_EARLIEST_TIME
    outcomes = banks.execute(
        plain := banks.ledger.pays(banks.roots[2], banks.roots[1], 1, "bank 2")
    )
    assert rejection_reason(outcomes[0]) is RejectReason.NOT_PERMITTED
    assert "business day is closed" in get_advice(RejectReason.NOT_PERMITTED, plain)
    assert banks.read_balances() == [0, 40, 9]
    assert banks.execute_for_settled_ids() == [new_payment.id]


@pytest.mark.parametrize("is_open", [True, False])
def test_day_close_keeps_payments_queued_before_calendar_change(is_open: bool) -> None:
    banks, next_day = BanksLedger([0, 0], 7), business_day(1)
    banks.execute(banks.build_set_calendar(*[next_day] if is_open else (DAY, next_day)))
    earlier = [banks.pays(0, 1, 5), banks.pays(0, 1, 5, earliest_ms=DAY.open_ms)]
    banks.execute(*earlier)
    close_ms = DAY.open_ms + 2
    instants = dict.fromkeys(("customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"), close_ms)
    short_day = replace(DAY, open_ms=1 if is_open else DAY.open_ms, **instants)
    banks.execute(banks.build_set_calendar(short_day, next_day))
    banks.execute(later := banks.pays(0, 1, 5), at_ms=DAY.open_ms)
    assert [outcome.id for outcome in banks.execute(at_ms=close_ms)] == [later.id]
    outcomes = banks.execute(at_ms=next_day.close_ms)
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        RejectReason.UNSETTLED_AT_CLOSE
    ] * 2


def test_level_6_queues_are_netted_after_upgrade() -> None:
    banks = BanksLedger([0, 1], 6)
    banks.execute(urgent := banks.pays(1, 0, 5, priority=2))
    banks.ledger.upgrade_to(7)
    transfer = banks.ledger.pays(banks.roots[1], banks.roots[0], 1, "bank 1")
    assert rejection_reason(banks.execute(transfer)[0]) is RejectReason.INSUFFICIENT_FUNDS
    assert set(banks.execute_for_settled_ids(reverse := banks.pays(0, 1, 5))) == {
        urgent.id,
        reverse.id,
    }
