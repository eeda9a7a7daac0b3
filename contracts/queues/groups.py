"""Drops the payments that cannot settle, and splits the rest into groups that net separately.

Like `netting`, this module knows nothing about the ledger. Its work is linear in the number of
payments, apart from sorting.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import TypeAlias

from tallystick.contracts.queues.netting import SEARCH_PAYMENTS_MAX, Obligation

Queues: TypeAlias = dict[int, list[int]]
"""The positions of each debtor's payments, in queue order."""

_Graph: TypeAlias = Mapping[int, Sequence[int]]


def drop_unfundable_payments(funds: Sequence[int], payments: Sequence[Obligation]) -> Queues:
    """Return the payments that their debtor could make if it received all the others that remain.

    Accounts that owe each other could otherwise pay any amount without having money. A payment that
    leaves their circle must therefore also be covered by what the circle has and receives.
    """
    queues = _drop_unaffordable_payments(funds, payments, ())
    unfunded = _find_unfunded_outflows(funds, payments, queues)
    return _drop_unaffordable_payments(funds, payments, unfunded) if unfunded else queues


def _find_unfunded_outflows(
    funds: Sequence[int], payments: Sequence[Obligation], queues: Queues
) -> set[int]:
    """Return the payments that leave a strongly connected component which cannot afford them."""
    payees, payers = _build_graphs(payments, queues)
    ceilings = list(funds)
    unfunded_positions = set()
    for component in map(set, _find_components(payees, payers, sorted(queues))):
        ceiling_minor = sum([ceilings[debtor] for debtor in component])
        for debtor in component:
            for position in queues[debtor]:
                _, creditor, amount_minor, _ = payments[position]
                if creditor in component:
                    continue
                if amount_minor > ceiling_minor:
                    unfunded_positions.add(position)
                else:
                    ceilings[creditor] += amount_minor
    return unfunded_positions


def _drop_unaffordable_payments(
    funds: Sequence[int], payments: Sequence[Obligation], unfunded: Container[int]
) -> Queues:
    """Drop the payments that exceed their debtor's ceiling: its funds plus all incoming payments.

    Dropping a payment lowers its creditor's ceiling, which can drop further payments.
    """
    ceilings = list(funds)
    ordered_totals = [0] * len(funds)
    needs: dict[int, list[tuple[int, int]]] = {}  # by debtor: (required funds, payment position)
    blocked_debtors: set[int] = set()
    for position, (debtor, creditor, amount_minor, is_ordered) in enumerate(payments):
        if position in unfunded or debtor in blocked_debtors:
            if is_ordered:
                blocked_debtors.add(debtor)
            continue
        ceilings[creditor] += amount_minor
        required_minor = ordered_totals[debtor] + amount_minor
        needs.setdefault(debtor, []).append((required_minor, position))
        if is_ordered:
            ordered_totals[debtor] += amount_minor
    for debtor_needs in needs.values():
        debtor_needs.sort()
    debtors_to_check = set(needs)
    while debtors_to_check:  # the result is the same in any order
        debtor = debtors_to_check.pop()
        debtor_needs = needs[debtor]
        while debtor_needs and debtor_needs[-1][0] > ceilings[debtor]:
            _, dropped_position = debtor_needs.pop()
            _, creditor, amount_minor, _ = payments[dropped_position]
            ceilings[creditor] -= amount_minor
            if creditor in needs:
                debtors_to_check.add(creditor)
    return {
        debtor: sorted([position for _, position in debtor_needs])
        for debtor, debtor_needs in needs.items()
        if debtor_needs
    }


def split_into_groups(payments: Sequence[Obligation], queues: Queues) -> list[Queues]:
    """Return the queues of each group, with its debtors in ascending order.

    A group is a connected set of debtors if the exact search can solve it. A larger set is split
    into its strongly connected components. Otherwise a bank could join every gridlock, and
    disable its exact search, by queueing one cent to a member.
    """
    payees, payers = _build_graphs(payments, queues)
    neighbours = {debtor: [*payees[debtor], *payers[debtor]] for debtor in queues}
    groups = []
    for component in _search_depth_first(neighbours, sorted(queues)):
        if sum([len(queues[debtor]) for debtor in component]) <= SEARCH_PAYMENTS_MAX:
            groups.append(component)
        else:
            groups += _find_components(payees, payers, component)
    return [{debtor: queues[debtor] for debtor in sorted(group)} for group in groups]


def find_overtaking_payments(payments: Sequence[Obligation], candidates: Sequence[int]) -> set[int]:
    """Return the indexes of the candidates that follow a payment of their debtor that is left out.

    Releasing them first could use up the funds of a more valuable set. The result is empty if there
    are too many candidates for the exact search. Each debtor's payments must be adjacent.
    """
    if len(candidates) > SEARCH_PAYMENTS_MAX:
        return set()
    return {
        index
        for index, position in enumerate(candidates)
        if position > 0
        and position - 1 not in candidates
        and payments[position - 1].debtor == payments[position].debtor
    }


def _build_graphs(payments: Sequence[Obligation], queues: Queues) -> tuple[_Graph, _Graph]:
    """Return each debtor's payees and its payers, among the debtors."""
    payees = {
        debtor: sorted({payments[position].creditor for position in queue} & queues.keys())
        for debtor, queue in queues.items()
    }
    payers: dict[int, list[int]] = {debtor: [] for debtor in queues}
    for debtor, creditors in payees.items():
        for creditor in creditors:
            payers[creditor].append(debtor)
    return payees, payers


def _find_components(payees: _Graph, payers: _Graph, debtors: Iterable[int]) -> list[list[int]]:
    """Return the strongly connected components, each before those that it pays (Kosaraju)."""
    finished = [debtor for tree in _search_depth_first(payees, debtors) for debtor in tree]
    return _search_depth_first(payers, reversed(finished))


def _search_depth_first(graph: _Graph, roots: Iterable[int]) -> list[list[int]]:
    """Search depth first from each root that is still unvisited. Return each tree in postorder."""
    visited: set[int] = set()
    trees = []
    for root in roots:
        if root in visited:
            continue
        visited.add(root)
        tree = []
        stack = [(root, iter(graph[root]))]
        while stack:
            node, successors = stack[-1]
            for successor in successors:
                if successor not in visited:
                    visited.add(successor)
                    stack.append((successor, iter(graph[successor])))
                    break
            else:
                stack.pop()
                tree.append(node)
        trees.append(tree)
    return trees
