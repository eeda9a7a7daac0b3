"""Finds every funded payment, covered pair and covered cycle of three, in queues of any length.

A cycle is covered if each debtor's funds and the payment that it receives cover the payment that it
makes. Given one payment of a cycle, the best choice for the next debtor is the largest payment that
it can then afford. One binary search per debtor therefore decides whether the cycle can be closed.

Like `netting`, this module knows nothing about the ledger.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from tallystick.contracts.queues.groups import Queues
from tallystick.contracts.queues.netting import Obligation

CYCLE_PAYMENTS_MAX: Final = 3
INDEX_STEPS: Final = 1
"""The steps per payment that constructing a `CycleSearch` takes."""
_ROUTE_STEPS: Final = 4


class _Edge(NamedTuple):
    """One debtor's payments to one creditor, by amount. The earliest of equals is last."""

    debtor: int
    amounts: list[int]
    positions: list[int]


def estimate_debtor_steps(payments: Sequence[Obligation], queues: Queues) -> int:
    """Return the most steps that `CycleSearch.find_cycles` takes for any one debtor."""
    steps = max(map(len, queues.values())) // 4
    for queue in queues.values():
        creditors = {payments[position].creditor for position in queue}
        steps += len(queue) + _ROUTE_STEPS * len(creditors & queues.keys())
    return steps


class CycleSearch:
    """A search among the payments that can settle without another one of their debtor."""

    def __init__(self, funds: list[int], payments: Sequence[Obligation], queues: Queues) -> None:
        """Index the payments between debtors as graph edges, each sorted by ascending amount.

        The caller updates `funds` whenever it settles payments.
        """
        self._funds = funds
        self._payments = payments
        self._queues = {
            debtor: queue[:1] if queue and payments[queue[0]].is_ordered else queue
            for debtor, queue in queues.items()
        }
        self._used_positions: set[int] = set()
        self._edges: dict[int, dict[int, _Edge]] = {debtor: {} for debtor in queues}
        self.steps = INDEX_STEPS * sum(map(len, self._queues.values()))
        for debtor, queue in self._queues.items():
            edges = self._edges[debtor]
            largest_first = sorted(queue, key=lambda index: -payments[index].amount_minor)
            for position in reversed(largest_first):
                _, creditor, amount_minor, _ = payments[position]
                if creditor in queues:
                    edge = edges.get(creditor)
                    if edge is None:
                        edge = edges[creditor] = _Edge(debtor, [], [])
                    edge.amounts.append(amount_minor)
                    edge.positions.append(position)

    def find_cycles(self, debtor: int) -> Iterator[list[int]]:
        """Yield the covered cycles whose lowest debtor this is, and then its funded payments.

        Call this at most once per debtor. No payment is yielded twice, settled or not.
        """
        for route in self._iter_routes(debtor):
            yield from self._find_cycles_on_route(route)
        self.steps += len(self._queues[debtor]) // 4
        for position in self._queues[debtor]:
            _, creditor, amount_minor, _ = self._payments[position]
            if amount_minor <= self._funds[debtor] and position not in self._used_positions:
                if edge := self._edges[debtor].get(creditor):
                    self._take_payment(edge, edge.positions.index(position))
                yield [position]

    def _iter_routes(self, first: int) -> Iterator[list[_Edge]]:
        edges = self._edges
        onward = [(second, edge) for second, edge in edges[first].items() if second > first]
        for second, outgoing in onward:
            self.steps += _ROUTE_STEPS
            if first in edges[second]:
                yield [outgoing, edges[second][first]]
        for second, outgoing in onward:
            for third, middle in edges[second].items():
                self.steps += 1
                if third > first and first in edges[third]:
                    self.steps += _ROUTE_STEPS - 1
                    yield [outgoing, middle, edges[third][first]]

    def _find_cycles_on_route(self, route: list[_Edge]) -> Iterator[list[int]]:
        """Try each payment of the route's shortest edge, largest first."""
        lengths = [len(edge.amounts) for edge in route]
        funds = self._funds
        start = lengths.index(min(lengths))
        route = route[start:] + route[:start]
        first_edge, *other_edges = route
        self.steps += lengths[start]
        for index in reversed(range(lengths[start])):
            indexes = [index]
            received_minor = first_edge.amounts[index]
            for debtor, amounts, _ in other_edges:
                affordable_count = bisect_right(amounts, funds[debtor] + received_minor)
                if not affordable_count:
                    return  # smaller payments would not help either
                indexes.append(affordable_count - 1)
                received_minor = amounts[affordable_count - 1]
            if first_edge.amounts[index] <= funds[first_edge.debtor] + received_minor:
                yield [
                    self._take_payment(edge, payment_index)
                    for edge, payment_index in zip(route, indexes, strict=True)
                ]

    def _take_payment(self, edge: _Edge, index: int) -> int:
        del edge.amounts[index]
        self._used_positions.add(position := edge.positions.pop(index))
        return position
