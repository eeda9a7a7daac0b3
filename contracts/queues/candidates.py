"""Limits what one netting pass reads, so that no bank's queue can crowd out the others.

If the queues are too long for one pass, later passes rotate through the banks and through each
queue's normal payments. The front of a queue is always a candidate.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, TypeVar

T = TypeVar("T")

_BANK_STEPS: Final = 16
_ENTRIES_PER_STEP: Final = 2


class BankSelection(NamedTuple):
    """The banks whose queues one pass reads."""

    banks: list[int]
    steps: int
    next_bank: int
    ends_round: bool
    """Whether the bank with the highest number is among them."""


def ceil_div(dividend: int, divisor: int) -> int:
    """Divide two integers and round up, without using floating point."""
    return -(-dividend // divisor)


def select_banks_to_read(
    depths: Mapping[int, int], next_bank: int, steps_max: int
) -> BankSelection:
    """Return as many banks as `steps_max` allows, but at least one, starting at `next_bank`.

    `depths` has the number of queued payments of each bank.
    """
    all_banks = sorted(depths)
    start = bisect_left(all_banks, next_bank)
    banks: list[int] = []
    steps = 0
    for bank in all_banks[start:] + all_banks[:start]:
        cost = _BANK_STEPS + depths[bank] // _ENTRIES_PER_STEP
        if banks and steps + cost > steps_max:
            return BankSelection(banks, steps, next_bank=bank, ends_round=all_banks[-1] in banks)
        banks.append(bank)
        steps += cost
    return BankSelection(all_banks, steps, next_bank=0, ends_round=True)


def allocate_candidates(
    queues: Sequence[Sequence[T]],
    candidates_max: int,
    round_number: int,
    is_ordered: Callable[[T], bool],
) -> tuple[list[T], int]:
    """Return an equal share of each debtor's due payments. What a short queue leaves is shared too.

    Also returns how many rounds it takes until every payment has been a candidate.
    """
    debtor_count = len(queues)
    if 0 < candidates_max < debtor_count:
        # Not every debtor can have a candidate, so they take turns.
        start = round_number * candidates_max
        debtors = sorted((start + offset) % debtor_count for offset in range(candidates_max))
        return [queues[debtor][0] for debtor in debtors], ceil_div(debtor_count, candidates_max)
    shares: list[Sequence[T]] = [()] * debtor_count
    rounds = 1
    candidates_left = candidates_max
    shortest_first = sorted(
        range(debtor_count),
        key=lambda index: (len(queues[index]), (index - round_number) % debtor_count),
    )
    for served_count, index in enumerate(shortest_first):
        share_size = candidates_left // (debtor_count - served_count)
        shares[index], rounds_needed = _select_debtor_candidates(
            queues[index], share_size, round_number, is_ordered
        )
        candidates_left -= len(shares[index])
        rounds = max(rounds, rounds_needed)
    return [entry for share in shares for entry in share], rounds


def _select_debtor_candidates(
    queue: Sequence[T], share: int, round_number: int, is_ordered: Callable[[T], bool]
) -> tuple[Sequence[T], int]:
    """Return `share` payments: the front, and up to half from a window that moves each round.

    The window's width is a power of two, so that small changes of the share do not make it skip
    payments. There is no window if it could skip an urgent or high payment.
    """
    if len(queue) <= share:
        return queue, 1
    # The largest power of two that is at most half of the share, or 0 if there is none.
    window_size = (1 << share.bit_length()) // 4
    front_size = share - window_size
    if not window_size or is_ordered(queue[front_size]):
        return queue[:share], 2
    window_count = ceil_div(len(queue) - front_size, window_size)
    window_index = round_number % window_count
    start = min(front_size + window_index * window_size, len(queue) - window_size)
    return [*queue[:front_size], *queue[start : start + window_size]], window_count
