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


def select_banks_to_read(
    depths: Mapping[int, int], next_bank: int, steps_max: int
) -> BankSelection:
    """Return as many banks as `steps_max` allows, but at least one, starting at `next_bank`.

    `depths` has the number of queued payments of each bank.
    """
    ordered = sorted(depths)
    start = bisect_left(ordered, next_bank)
    banks: list[int] = []
    steps = 0
    for bank in ordered[start:] + ordered[:start]:
        cost = _BANK_STEPS + depths[bank] // _ENTRIES_PER_STEP
        if banks and steps + cost > steps_max:
            return BankSelection(banks, steps, bank, ordered[-1] in banks)
        banks.append(bank)
        steps += cost
    return BankSelection(ordered, steps, 0, True)


def allocate_candidates(
    queues: Sequence[Sequence[T]], candidates_max: int, round_: int, is_ordered: Callable[[T], bool]
) -> tuple[list[T], int]:
    """Return an equal share of each debtor's due payments. What a short queue leaves is shared too.

    Also returns how many rounds it takes until every payment has been a candidate.
    """
    count = len(queues)
    if 0 < candidates_max < count:
        # Not every debtor can have a candidate, so they take turns.
        turn = sorted((round_ * candidates_max + index) % count for index in range(candidates_max))
        return [queues[index][0] for index in turn], -(-count // candidates_max)
    shares: list[Sequence[T]] = [()] * count
    rounds, remaining = 1, candidates_max
    by_length = sorted(
        range(count), key=lambda index: (len(queues[index]), (index - round_) % count)
    )
    for served, index in enumerate(by_length):
        shares[index], rounds_needed = _take_share(
            queues[index], remaining // (count - served), round_, is_ordered
        )
        remaining -= len(shares[index])
        rounds = max(rounds, rounds_needed)
    return [entry for share in shares for entry in share], rounds


def _take_share(
    queue: Sequence[T], share: int, round_: int, is_ordered: Callable[[T], bool]
) -> tuple[Sequence[T], int]:
    """Return `share` payments: the front, and up to half from a window that moves each round.

    The window's width is a power of two, so that small changes of the share do not make it skip
    payments. There is no window if it could skip an urgent or high payment.
    """
    if len(queue) <= share:
        return queue, 1
    width = (1 << share.bit_length()) // 4
    front = share - width
    if not width or is_ordered(queue[front]):
        return queue[:share], 2
    windows = -(-(len(queue) - front) // width)
    start = min(front + round_ % windows * width, len(queue) - width)
    return [*queue[:front], *queue[start : start + width]], windows
