"""Chooses queued payments that can settle together, deterministically and in bounded steps.

A set is valid if no debtor ends below zero, each debtor's ordered (urgent and high) payments in it
are a prefix of their queue, and a normal payment is in it only with all of its debtor's ordered
ones. `choose` works in three stages:

1. Release from the front of each queue what its debtor can pay alone.
2. Assume that everything else settles, and drop payments of debtors that are short until all are
   covered. This runs with three rules for what to drop, and the most valuable result is kept. One
   rule is that of Bech and Soramäki (2001), which drops the latest payment.
3. If few payments are left, search for the most valuable set by branch and bound.

A step takes about a microsecond. This module knows nothing about the ledger.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple, TypeAlias

STEPS_PER_PAYMENT: Final = 12
"""The steps that `choose` needs for each payment to complete stage 1 and one rule of stage 2."""

SEARCH_PAYMENTS_MAX: Final = 32
"""The most payments for which stage 3 runs."""

_NEIGHBOURS: Final = 4
"""How many payments on each side of a shortfall `_closest` compares."""
_DROP_STEPS: Final = 2 + _NEIGHBOURS
_NODE_STEPS: Final = 3


class Obligation(NamedTuple):
    """A queued payment. Accounts are positions in the list of funds."""

    debtor: int
    creditor: int
    amount_minor: int
    is_ordered: bool
    """Whether it is urgent or high. Such payments precede their debtor's normal ones."""


class Choice(NamedTuple):
    """The result of `choose`."""

    payments: list[int]
    """The positions of the chosen payments, in ascending order."""
    steps: int
    is_final: bool
    """Whether it is certain that nothing else can settle afterwards."""


_Sized: TypeAlias = list[tuple[int, int]]
"""One debtor's normal payments as (amount, -position), in ascending order."""
_Rule: TypeAlias = Callable[[Sequence[Obligation], _Sized, list[int], int], int]


def choose(funds: Sequence[int], payments: Sequence[Obligation], steps_max: int) -> Choice:
    """Return a valid set of payments, given what each account can spend.

    Each debtor's payments must be in queue order. `steps_max` must be at least `STEPS_PER_PAYMENT`
    for each payment.
    """
    net = list(funds)
    released = _release_fronts(net, payments)
    rest = _plausible(net, payments, [at for at in range(len(payments)) if at not in released])
    solver = _Solver(net, payments, rest, steps_max - 3 * len(payments))
    is_final = solver.solve()
    return Choice(sorted(released | solver.best), steps_max - solver.steps_left, is_final)


def covered_part(
    funds: Sequence[int], payments: Sequence[Obligation], chosen: Iterable[int]
) -> list[int]:
    """Return the largest part of `chosen` that is covered and keeps each debtor's order."""
    return sorted(_drop_until_covered(funds, payments, sorted(chosen), None)[0])


def _queues(payments: Sequence[Obligation], among: Iterable[int]) -> dict[int, list[int]]:
    queues: dict[int, list[int]] = {}
    for at in among:
        queues.setdefault(payments[at].debtor, []).append(at)
    return queues


def _positions(
    funds: Sequence[int], payments: Sequence[Obligation], among: Iterable[int]
) -> list[int]:
    net = list(funds)
    for at in among:
        debtor, creditor, amount_minor, _ = payments[at]
        net[debtor] -= amount_minor
        net[creditor] += amount_minor
    return net


def _release_fronts(net: list[int], payments: Sequence[Obligation]) -> set[int]:
    """Settle payments one by one, strictly in queue order, and update `net`."""
    queues = {name: deque(each) for name, each in _queues(payments, range(len(payments))).items()}
    released, credited = set(), deque(queues)
    while credited:
        queue = queues.get(debtor := credited.popleft())
        while queue and payments[queue[0]].amount_minor <= net[debtor]:
            released.add(at := queue.popleft())
            _, creditor, amount_minor, _ = payments[at]
            net[debtor] -= amount_minor
            net[creditor] += amount_minor
            credited.append(creditor)
    return released


def _plausible(funds: Sequence[int], payments: Sequence[Obligation], among: list[int]) -> list[int]:
    """Leave out the payments that their debtor could not pay even if it received everything."""
    ceiling, kept = list(funds), []
    for at in among:
        ceiling[payments[at].creditor] += payments[at].amount_minor
    for at in among:
        debtor, _, amount_minor, is_ordered = payments[at]
        if amount_minor <= ceiling[debtor]:
            kept.append(at)
        if is_ordered:
            ceiling[debtor] -= amount_minor
    return kept


def _closest(payments: Sequence[Obligation], sized: _Sized, net: list[int], short: int) -> int:
    """Pick the payment nearest to the shortfall, counting the shortfall that it passes on."""
    middle = bisect_left(sized, (short,))
    first = max(0, min(middle - _NEIGHBOURS, len(sized) - 2 * _NEIGHBOURS))
    costs = [
        abs(amount - short) + max(0, amount - max(0, net[payments[-at].creditor]))
        for amount, at in sized[first : first + 2 * _NEIGHBOURS]
    ]
    return first + costs.index(min(costs))


def _smallest_covering(_: Sequence[Obligation], sized: _Sized, __: list[int], short: int) -> int:
    """Pick the smallest payment that covers the shortfall, or else the largest."""
    return min(bisect_left(sized, (short,)), len(sized) - 1)


def _drop_until_covered(
    funds: Sequence[int], payments: Sequence[Obligation], among: list[int], rule: _Rule | None
) -> tuple[set[int], list[int]]:
    """Return the payments that remain and the resulting positions.

    `rule` picks among a debtor's normal payments. Without one, or without a normal payment, the
    latest payment is dropped.
    """
    net, kept = _positions(funds, payments, among), set(among)
    in_order = _queues(payments, [at for at in among if rule is None or payments[at].is_ordered])
    normal = _queues(payments, [at for at in among if rule and not payments[at].is_ordered])
    by_size = {
        debtor: sorted([(payments[at].amount_minor, -at) for at in each])
        for debtor, each in normal.items()
    }
    short = [(position, name) for name, position in enumerate(net) if position < 0]
    heapify(short)
    while short:
        position, debtor = heappop(short)
        if position != net[debtor]:
            continue
        sized = by_size.get(debtor)
        if rule and sized:
            at = -sized.pop(rule(payments, sized, net, -position))[1]
        else:
            at = in_order[debtor].pop()
        kept.remove(at)
        _, creditor, amount_minor, _ = payments[at]
        net[debtor] += amount_minor
        net[creditor] -= amount_minor
        for name in (debtor, creditor):
            if net[name] < 0:
                heappush(short, (net[name], name))
    return kept, net


class _Solver:
    """Stages 2 and 3, over the payments at the positions `among`."""

    def __init__(
        self, funds: list[int], payments: Sequence[Obligation], among: list[int], steps_max: int
    ) -> None:
        self._funds, self._payments, self._among = funds, payments, among
        self._queues = _queues(payments, among)
        self.steps_left = steps_max
        self.best: set[int] = set()
        self._best_minor = 0

    def solve(self) -> bool:
        """Set `best`, and return whether it is known to be the most valuable set."""
        count = len(self._among)
        for rule in (_closest, None, _smallest_covering):
            if self.steps_left < (2 + _DROP_STEPS) * count:
                break
            kept, net = _drop_until_covered(self._funds, self._payments, self._among, rule)
            self.steps_left -= 2 * count + _DROP_STEPS * (count - len(kept))
            self._refill(kept, net)
            self._offer(kept)
            if len(kept) == count:
                return True
        if count > SEARCH_PAYMENTS_MAX:
            return False
        net = _positions(self._funds, self._payments, self._among)
        return self._search(set(self._among), net, set(), self._value(self._among))

    def _value(self, chosen: Iterable[int]) -> int:
        return sum([self._payments[at].amount_minor for at in chosen])

    def _offer(self, chosen: set[int]) -> None:
        value_minor = self._value(chosen)
        if value_minor > self._best_minor:
            self.best, self._best_minor = set(chosen), value_minor

    def _refill(self, kept: set[int], net: list[int]) -> None:
        """Add dropped payments again, in queue order, while they fit and steps are left."""
        dropped = _queues(self._payments, [at for at in self._among if at not in kept])
        credited = dict.fromkeys(dropped)
        while credited:
            del credited[debtor := next(iter(credited))]
            cost = 1 + len(dropped[debtor]) // 2
            if cost > self.steps_left:
                return
            self.steps_left -= cost
            for at in dropped[debtor]:
                _, creditor, amount_minor, is_ordered = self._payments[at]
                if amount_minor <= net[debtor]:
                    kept.add(at)
                    net[debtor] -= amount_minor
                    net[creditor] += amount_minor
                    if creditor in dropped:
                        credited[creditor] = None
                elif is_ordered:
                    break
            dropped[debtor] = [at for at in dropped[debtor] if at not in kept]

    def _search(self, kept: set[int], net: list[int], fixed: set[int], value_minor: int) -> bool:
        """Try each way to cover the largest shortfall without dropping a `fixed` payment.

        Returns False if the steps ran out.
        """
        cost = _NODE_STEPS + len(self._queues) // 4
        if self.steps_left < cost:
            return False
        self.steps_left -= cost
        short = [(net[name], name) for name in self._queues if net[name] < 0]
        if value_minor + sum([position for position, _ in short]) <= self._best_minor:
            return True
        if not short:
            self._offer(kept)
            return True
        debtor = min(short)[1]
        own = [at for at in self._queues[debtor] if at in kept]
        droppable = [at for at in own if not self._payments[at].is_ordered] or own[-1:]
        tried = [at for at in reversed(droppable) if at not in fixed]
        for at in tried:
            _, creditor, amount_minor, _ = self._payments[at]
            kept.remove(at)
            net[debtor] += amount_minor
            net[creditor] -= amount_minor
            if not self._search(kept, net, fixed, value_minor - amount_minor):
                return False
            net[debtor] -= amount_minor
            net[creditor] += amount_minor
            kept.add(at)
            fixed.add(at)
        fixed.difference_update(tried)
        return True
