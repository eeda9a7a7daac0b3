"""Tests the promises of level 7's netting, as seeded properties on long queues."""

from collections.abc import Sequence
from itertools import combinations, product
from random import Random

import pytest
from msgspec.structs import replace

from benches.netting import bound_optimum, generate_case, settle_case
from tallystick.contracts.queues.cycles import CycleSearch, debtor_steps_max
from tallystick.contracts.queues.groups import drop_unfundable, split_into_groups
from tallystick.contracts.queues.netting import Obligation
from tallystick.contracts.queues.pass_budget import PassBudget
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, ReplaceKeys
from tallystick.wallet.core.advice import advice_for
from tests.unit.contracts.banks import Banks, business_day
from tests.unit.contracts.ledger import key_of, reason_of
from tests.unit.contracts.test_netting import is_valid

slow = pytest.mark.slow
DAY = replace(business_day(0), interbank_cutoff_ms=business_day(0).close_ms)
SMALLEST_BUDGET = {"block_work_max": 16_000}
STUCK_MINOR = 10**6

Payments = Sequence[tuple[int, int, int]]


def queue_together(banks: Banks, payments: Payments, due_ms: int = 0) -> list[Instruction]:
    """Queue payments that become due at `due_ms`, or else a second after the latest block."""
    due_ms = due_ms or banks.ledger.time_ms + 1_000
    instructions = [banks.pays(*payment, earliest_ms=due_ms) for payment in payments]
    unsent = instructions
    while unsent:
        outcomes = banks.play(*unsent[:500], after_ms=0)
        assert {outcome.status for outcome in outcomes} == {Status.QUEUED}
        unsent = unsent[len(outcomes) :]
    return instructions


def run_until_quiet(banks: Banks) -> dict[bytes, int]:
    """Run a block every second until no pass is due. Return each settled id with its block."""
    budget, settled = PassBudget.from_parameters(banks.ledger.genesis.parameters), {}
    for block in range(1, 1_000):
        settled |= dict.fromkeys(banks.settled_by(), block)
        assert sum(report.steps for report in banks.passes) <= budget.steps
        if not banks.passes:
            return settled
    raise AssertionError("the passes never end")


def stuck_ring(rng: Random, members: Sequence[int], count: int) -> Payments:
    """Return payments among banks without funds, none of which can settle.

    Every bank receives enough for any single payment. But the first bank pays one cent more than
    a multiple of `STUCK_MINOR`, and the others pay multiples, so no set balances.
    """
    payments = []
    for number in range(count):
        place = number % len(members)
        amount_minor = STUCK_MINOR * rng.randint(2, 9) + (place == 0)
        payments.append((members[place], members[(place + 1) % len(members)], amount_minor))
    return payments


def random_obligations(rng: Random, banks: int, count: int) -> list[Obligation]:
    payments = [
        Obligation(*rng.sample(range(banks), 2), rng.randint(1, 30), rng.random() < 0.1)
        for _ in range(count)
    ]
    return sorted(payments, key=lambda payment: not payment.is_ordered)


@pytest.mark.parametrize("seed", range(30))
def test_no_valid_set_contains_a_dropped_payment(seed: int) -> None:
    rng = Random(seed)
    funds, payments = [rng.randrange(8) for _ in range(4)], random_obligations(rng, 4, 9)
    kept = {position for queue in drop_unfundable(funds, payments).values() for position in queue}
    for size in range(1, len(payments) + 1):
        for subset in combinations(range(len(payments)), size):
            assert kept.issuperset(subset) or not is_valid(funds, payments, subset)


def test_one_way_payments_do_not_join_large_groups() -> None:
    pair = [Obligation(0, 1, 5, False), Obligation(1, 0, 5, False)]
    ring = [Obligation(2, 3, 5, False), Obligation(3, 2, 5, False), Obligation(2, 0, 1, False)]
    for repeats, expected in ((10, [[0, 1, 2, 3]]), (11, [[0, 1], [2, 3]])):
        payments = pair + ring * repeats
        groups = split_into_groups(payments, drop_unfundable([0, 0, 1, 0], payments))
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
        return (is_cycle or len(positions) == 1) and is_valid(funds, payments, positions)

    for debtor, queue in queues.items():
        later = [position for position, payment in enumerate(payments) if payment.debtor > debtor]
        options = (product(queue, *[later] * others) for others in range(3))
        exists = any(is_covered_cycle(option) for size in options for option in size)
        search = CycleSearch(funds, payments, queues)
        index_steps, cycles = search.steps, list(search.find_cycles(debtor))
        assert bool(cycles) == exists
        assert all(is_valid(funds, payments, cycle) for cycle in cycles)
        assert search.steps - index_steps <= debtor_steps_max(payments, queues)


@pytest.mark.parametrize(
    ("seed", "count", "stuck"),
    [(0, 40, 34), (1, 40, 300), (2, 100, 32), (3, 200, 100)]
    + [pytest.param(seed, 1_000, 2_000, marks=slow) for seed in (4, 5)],
)
def test_stuck_payments_do_not_change_what_other_banks_settle(
    seed: int, count: int, stuck: int
) -> None:
    """Banks 0 to 3 have no funds. They pay each other, and bank 4 pays every other bank."""
    rng, case = Random(seed), generate_case(seed, 6, count, 10)
    honest = [(debtor + 5, creditor + 5, amount) for debtor, creditor, amount in case.payments]
    unrelated = [*stuck_ring(rng, (0, 1), stuck), *stuck_ring(rng, (2, 3), stuck)]
    unrelated += [(4, creditor, 1) for creditor in range(5, 11)]
    results = []
    for others in ([], unrelated):
        banks = Banks([0] * 5 + case.opening_minor, 7)
        instructions = queue_together(banks, [*honest, *others])
        settled = run_until_quiet(banks)
        results.append([index for index, sent in enumerate(instructions) if sent.id in settled])
    assert results[0] == results[1] != []


@slow
def settled_value(opening_minor: Sequence[int], payments: Payments, level: int = 7) -> int:
    banks = Banks(opening_minor, level)
    instructions = queue_together(banks, payments)
    settled = {id_ for _ in range(8) for id_ in banks.settled_by()}
    return sum(sent.legs[0].amount_minor for sent in instructions if sent.id in settled)


@pytest.mark.parametrize(("seed", "count"), [(8, 12), (9, 20), (83, 20)])
def test_short_queues_settle_as_much_as_at_level_6(seed: int, count: int) -> None:
    """Dropping the front of a queue must not let a later payment take the funds of a gridlock."""
    case = generate_case(seed, 6, count, 10)
    values = [settled_value(case.opening_minor, case.payments, level) for level in (6, 7)]
    assert values[1] >= values[0] > 0


@pytest.mark.parametrize(
    ("seed", "count", "stuck"), [(11, 20, 12), (17, 24, 8), (58, 24, 40), (79, 12, 40)]
)
def test_circular_debts_do_not_let_banks_without_funds_disturb_their_payees(
    seed: int, count: int, stuck: int
) -> None:
    """Banks 0 and 1 have no funds but owe each other large amounts, and bank 0 pays the others."""
    rng, case = Random(seed), generate_case(seed, 6, count, 10)
    honest = [(debtor + 2, creditor + 2, amount) for debtor, creditor, amount in case.payments]
    largest_minor = max(amount for _, _, amount in honest)
    unfunded = [(0, rng.randrange(2, 8), rng.randint(2, largest_minor)) for _ in range(stuck // 2)]
    others = [*stuck_ring(rng, (0, 1), stuck // 2), *unfunded]
    opening_minor = [0, 0, *case.opening_minor]
    assert settled_value(opening_minor, [*honest, *others]) == settled_value(opening_minor, honest)


def test_queues_too_long_to_read_do_not_split_an_unrelated_gridlock() -> None:
    rng, banks = Random(0), Banks([0] * 12, 7, **SMALLEST_BUDGET)
    ring = [(debtor, (debtor + 2) % 12, 50) for debtor in range(0, 12, 2)]
    stuck = [payment for low in (1, 5, 9) for payment in stuck_ring(rng, (low, low + 2), 2_000)]
    instructions = queue_together(banks, [*ring, *stuck])
    assert run_until_quiet(banks).keys() == {sent.id for sent in instructions[:6]}


def hide_cycle(rng: Random, debtors: int, count: int, length: int) -> tuple[Payments, list[int]]:
    """Return one connected set of stuck payments with a cycle inside, and the cycle's positions."""
    payments = list(stuck_ring(rng, range(debtors), count - length))
    members = rng.sample(range(debtors), length)
    cycle = [(debtor, members[place - 1], 77) for place, debtor in enumerate(members)]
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
        pytest.param(4, 5, 4_900, marks=slow),
    ],
)
def test_covered_cycle_settles_within_one_block_per_debtor(
    seed: int, debtors: int, count: int, length: int
) -> None:
    payments, positions = hide_cycle(Random(seed), debtors, count, length)
    banks = Banks([0] * debtors, 7)
    instructions = queue_together(banks, payments)
    settled = run_until_quiet(banks)
    assert max(settled[instructions[position].id] for position in positions) <= debtors


@slow
def test_covered_cycle_settles_if_no_pass_can_read_all_connected_queues() -> None:
    payments, positions = hide_cycle(Random(0), 6, 5_900, 3)
    banks = Banks([0] * 6, 7, **SMALLEST_BUDGET)
    instructions = queue_together(banks, payments)
    assert run_until_quiet(banks).keys() == {instructions[position].id for position in positions}


def test_covered_pair_settles_while_other_payments_keep_arriving() -> None:
    payments, positions = hide_cycle(Random(0), 4, 1_000, 2)
    banks, settled = Banks([0] * 4, 7), set[bytes]()
    instructions = queue_together(banks, payments)
    for _ in range(4):
        settled.update(banks.settled_by(banks.pays(0, 1, 3), banks.pays(1, 0, 3)))
    assert {instructions[position].id for position in positions} <= settled


def test_covered_pair_waits_behind_an_urgent_payment() -> None:
    banks = Banks([0] * 3, 7)
    queue_together(banks, stuck_ring(Random(0), (0, 1), 60))
    urgent, pair = banks.pays(0, 2, 5, priority=2), [banks.pays(0, 1, 7), banks.pays(1, 0, 7)]
    assert not banks.settled_by(urgent, *pair)
    assert not run_until_quiet(banks)
    settled = {*banks.settled_by(banks.funds(0, 5)), *run_until_quiet(banks)}
    assert settled == {sent.id for sent in (urgent, *pair)}


@pytest.mark.parametrize(
    ("banks", "count", "share_min"),
    [
        (5, 40, 0.5),
        pytest.param(10, 300, 0.85, marks=slow),
        pytest.param(20, 1_000, 0.85, marks=slow),
    ],
)
def test_netting_settles_most_of_the_optimum(banks: int, count: int, share_min: float) -> None:
    case = generate_case(0, banks, count, 50)
    _, bound_minor = bound_optimum(case, nodes_max=1)
    assert share_min * bound_minor <= settle_case(case)[0] <= bound_minor


def close_day(banks: Banks) -> dict[bytes, RejectReason | None]:
    """Run blocks from the close until no payment is queued. Return each payment's reason."""
    budget, ends = PassBudget.from_parameters(banks.ledger.genesis.parameters), {}
    for block in range(500):
        outcomes = banks.play(at_ms=DAY.close_ms + block)
        assert sum(report.steps for report in banks.passes) <= budget.steps
        ends |= {outcome.id: reason_of(outcome) for outcome in outcomes}
        if banks.ledger.record(b"queues") is None:
            return ends
    raise AssertionError("the last netting never ends")


@pytest.mark.parametrize(
    ("seed", "count"), [(0, 40), (1, 150), *(pytest.param(n, 1_000, marks=slow) for n in (2, 3))]
)
def test_close_settles_what_unlimited_passes_would(seed: int, count: int) -> None:
    case = generate_case(seed, 8, count, 20)
    open_banks, closing = Banks(case.opening_minor, 7), Banks(case.opening_minor, 7)
    sent = queue_together(open_banks, case.payments)
    settled = run_until_quiet(open_banks)
    expected = [None if one.id in settled else RejectReason.UNSETTLED_AT_CLOSE for one in sent]
    closing.play(closing.sets_calendar(DAY))
    sent = queue_together(closing, case.payments, DAY.close_ms - 1)
    ends = close_day(closing)
    assert [ends[one.id] for one in sent] == expected


def test_last_netting_ends_although_a_bank_keeps_changing_its_keys_and_balance() -> None:
    banks = Banks([0] * 3, 7)
    banks.play(banks.sets_calendar(DAY))
    queue_together(banks, stuck_ring(Random(0), (0, 1), 60), DAY.close_ms - 1)
    for block in range(30):
        keys = tuple(sorted((key_of("bank 0"), key_of(f"spare {block}"))))
        rekey = banks.says(ReplaceKeys, 0, holder=banks.roots[0], keys=keys, threshold=1)
        banks.play(rekey, banks.funds(2, 1), at_ms=DAY.close_ms + block)
    assert not banks.queue(0)


def test_next_day_admits_nothing_until_the_last_netting_has_ended() -> None:
    banks = Banks([0, 0, 9], 7, block_transactions_max=4)
    banks.play(banks.sets_calendar(DAY, replace(business_day(1), open_ms=DAY.close_ms)))
    funded = [banks.pays(0, 1, 5) for _ in range(8)]
    banks.play(*funded[:4])
    banks.play(*funded[4:])
    new = banks.pays(2, 1, 1)
    outcomes = banks.play(banks.funds(0, 40), new, at_ms=DAY.close_ms)
    assert reason_of(outcomes[1]) is RejectReason.AWAITING_EARLIEST_TIME
    outcomes = banks.play(plain := banks.ledger.pays(banks.roots[2], banks.roots[1], 1, "bank 2"))
    assert reason_of(outcomes[0]) is RejectReason.NOT_PERMITTED
    assert "business day is closed" in advice_for(RejectReason.NOT_PERMITTED, plain)
    assert banks.balances() == [0, 40, 9]
    assert banks.settled_by() == [new.id]


@pytest.mark.parametrize("is_open", [True, False])
def test_close_leaves_payments_queued_before_its_day_was_set(is_open: bool) -> None:
    banks, following = Banks([0, 0], 7), business_day(1)
    banks.play(banks.sets_calendar(*[following] if is_open else (DAY, following)))
    earlier = [banks.pays(0, 1, 5), banks.pays(0, 1, 5, earliest_ms=DAY.open_ms)]
    banks.play(*earlier)
    close_ms = DAY.open_ms + 2
    instants = dict.fromkeys(("customer_cutoff_ms", "interbank_cutoff_ms", "close_ms"), close_ms)
    brief = replace(DAY, open_ms=1 if is_open else DAY.open_ms, **instants)
    banks.play(banks.sets_calendar(brief, following))
    banks.play(later := banks.pays(0, 1, 5), at_ms=DAY.open_ms)
    assert [outcome.id for outcome in banks.play(at_ms=close_ms)] == [later.id]
    ends = banks.play(at_ms=following.close_ms)
    assert [reason_of(outcome) for outcome in ends] == [RejectReason.UNSETTLED_AT_CLOSE] * 2


def test_queues_of_level_6_are_netted_after_the_upgrade() -> None:
    banks = Banks([0, 1], 6)
    banks.play(urgent := banks.pays(1, 0, 5, priority=2))
    banks.ledger.raise_to(7)
    transfer = banks.ledger.pays(banks.roots[1], banks.roots[0], 1, "bank 1")
    assert reason_of(banks.play(transfer)[0]) is RejectReason.INSUFFICIENT_FUNDS
    assert set(banks.settled_by(back := banks.pays(0, 1, 5))) == {urgent.id, back.id}
