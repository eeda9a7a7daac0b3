"""A plain model of which payments a netting may select."""

from collections.abc import Collection, Sequence

from tallystick.contracts.queues.netting import Obligation


def is_valid_selection(
    funds: Sequence[int], payments: Sequence[Obligation], chosen: Collection[int]
) -> bool:
    balances, skipped = list(funds), set()
    for index, (debtor, creditor, amount, is_ordered) in enumerate(payments):
        if index in chosen:
            if debtor in skipped:
                return False
            balances[debtor] -= amount
            balances[creditor] += amount
        elif is_ordered:
            skipped.add(debtor)
    return min(balances) >= 0
