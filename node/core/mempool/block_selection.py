"""Shares a block's space between banks, and each bank's part between its accounts (fair queueing).

The order does not depend on whom this leader has served before, because an overloaded network
changes its leader every few blocks. It is a local policy, which followers do not check.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, zip_longest
from operator import itemgetter
from typing import Final

from tallystick.contracts.execution_cost import work_of
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.work_estimates import WorkEstimates

AGE_STRETCH: Final = 2
"""Positions by age count double, so a bank's oldest transactions get a third of its part."""


def order_fairly(
    queues: Mapping[int, Sequence[CheckedBody]],
    estimates: WorkEstimates,
    transactions_max: int,
    work_max: int,
) -> Iterator[CheckedBody]:
    """Merge the banks' queues into an order that is fair wherever the block's budget ends it.

    If everything is expected to fit, each bank's transactions stay in their order of arrival.
    Otherwise only each account's do.
    """
    costs = {
        bank: [estimates.estimate_work(bank, body) for body in queue]
        for bank, queue in queues.items()
    }
    total_count, total_work = sum(map(len, costs.values())), sum(map(sum, costs.values()))
    if total_count <= transactions_max and total_work <= work_max:
        return filter(None, chain.from_iterable(zip_longest(*queues.values())))
    ranked = chain.from_iterable(_rank_queue(queues[bank], costs[bank]) for bank in queues)
    return map(itemgetter(1), sorted(ranked, key=itemgetter(0)))


def _rank_queue(
    queue: Sequence[CheckedBody], costs: Sequence[int]
) -> Iterator[tuple[int, CheckedBody]]:
    """Yield a bank's transactions in order, each with the bank's cumulative work.

    Each takes the better of its positions by account and by age. Its account alone would not do:
    a crowd of other accounts would limit a busy one, such as the attester's, to one per block.
    The oldest one's declared work does not count for its own rank.
    """
    head_start = work_of(queue[0].transaction)
    positions = [AGE_STRETCH * work for work in accumulate(costs)]
    position = 0
    for index in _order_by_account(queue, costs, head_start):
        position += costs[index]
        positions[index] = min(positions[index], position)
    bank_work = 0
    for index in sorted(range(len(queue)), key=positions.__getitem__):
        bank_work += costs[index]
        yield (bank_work - head_start if index == 0 else bank_work), queue[index]


def _order_by_account(
    queue: Sequence[CheckedBody], costs: Sequence[int], head_start: int
) -> list[int]:
    """Return the indexes of a bank's transactions, sorted by their accounts' cumulative work."""
    account_work: dict[bytes, int] = {}
    ranks = []
    for body, cost in zip(queue, costs, strict=True):
        account = body.transaction.account
        account_work[account] = account_work.get(account, 0) + cost
        ranks.append(account_work[account])
    ranks[0] -= head_start
    return sorted(range(len(queue)), key=ranks.__getitem__)


def fill_block(
    bodies: Iterable[CheckedBody], transactions_max: int, work_max: int
) -> list[CheckedBody]:
    """Take transactions until a limit is reached, and of several with one digest only the first."""
    selected: dict[bytes, CheckedBody] = {}
    total_work = 0
    for body in bodies:
        if body.digest in selected:
            continue
        total_work += work_of(body.transaction)
        if len(selected) == transactions_max or (selected and total_work > work_max):
            break
        selected[body.digest] = body
    return list(selected.values())
