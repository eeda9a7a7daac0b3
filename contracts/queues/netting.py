"""Chooses queued payments that can settle together, deterministically and in bounded steps.

A set is valid if no debtor ends below zero, each debtor's ordered (urgent and high) payments in it
are a prefix of their queue, and a normal payment is in it only with all of its debtor's ordered
ones. `choose_payments` works in three stages:

1. Release from the front of each queue what its debtor can pay alone.
2. Assume that everything else settles, and drop payments of debtors that are short until all are
   covered. The first result keeps each debtor's order, as in Bech and Soramäki (2001). Local
   searches then pass over normal payments while steps are left, and the most valuable set is kept.
3. If few payments are left, search for the most valuable set by branch and bound.

A step takes about a microsecond. This module knows nothing about the ledger.
"""

from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Container, Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple, TypeAlias

STEPS_PER_PAYMENT: Final = 12
"""The steps that `choose_payments` needs for each payment to get as far as a local search."""

SEARCH_PAYMENTS_MAX: Final = 32
"""The most payments for which stage 3 runs."""

_ATTEMPTS: Final = ((16, 1), (32, 2), (32, 1), (8, 1))
"""The width and power of each local search; see `_LocalSearch.cover_shortfalls`."""
_RESTORES_MAX: Final = 4
"""How often a local search can restore one payment, so that it ends."""
_SETUP_STEPS: Final = 2
_MOVE_STEPS: Final = 3
_NODE_STEPS: Final = 3


class Obligation(NamedTuple):
    """A queued payment. Accounts are positions in the list of funds."""

    debtor: int
    creditor: int
    amount_minor: int
    is_ordered: bool
    """Whether it is urgent or high. Such payments precede their debtor's normal ones."""


class NettingResult(NamedTuple):
    """The result of `choose_payments`."""

    payments: list[int]
    """The positions of the chosen payments, in ascending order."""
    steps: int
    is_final: bool
    """Whether it is certain that nothing else can settle afterwards."""


_Move: TypeAlias = tuple[int, int, int]
"""A normal payment as one account sees it: (amount, position, the other account)."""


def choose_payments(
    funds: Sequence[int],
    payments: Sequence[Obligation],
    steps_max: int,
    overtaking: Container[int] = (),
) -> NettingResult:
    """Return a valid set of payments, given what each account can spend.

    Each debtor's payments must be in queue order. `steps_max` must be at least `STEPS_PER_PAYMENT`
    for each payment. `overtaking` has the payments that follow one which the caller has left out.
    They are not at the front of their queue, so stage 1 stops at them.
    """
    net_positions = list(funds)
    released = _settle_queue_heads(net_positions, payments, overtaking)
    remaining = _filter_fundable(
        net_positions, payments, [index for index in range(len(payments)) if index not in released]
    )
    solver = _Solver(net_positions, payments, remaining, steps_max - 3 * len(payments))
    is_final = solver.solve()
    return NettingResult(sorted(released | solver.best), steps_max - solver.steps_left, is_final)


def _group_by_debtor(
    payments: Sequence[Obligation], indexes: Iterable[int]
) -> dict[int, list[int]]:
    queues: dict[int, list[int]] = {}
    for index in indexes:
        queues.setdefault(payments[index].debtor, []).append(index)
    return queues


def _compute_net_positions(
    funds: Sequence[int], payments: Sequence[Obligation], indexes: Iterable[int]
) -> list[int]:
    net_positions = list(funds)
    for index in indexes:
        debtor, creditor, amount_minor, _ = payments[index]
        net_positions[debtor] -= amount_minor
        net_positions[creditor] += amount_minor
    return net_positions


def _settle_queue_heads(
    net_positions: list[int], payments: Sequence[Obligation], overtaking: Container[int]
) -> set[int]:
    """Settle payments one by one, strictly in queue order, and update `net`."""
    queues = {
        account: deque(indexes)
        for account, indexes in _group_by_debtor(payments, range(len(payments))).items()
    }
    released = set()
    credited_accounts = deque(queues)
    while credited_accounts:
        queue = queues.get(debtor := credited_accounts.popleft())
        while queue and payments[queue[0]].amount_minor <= net_positions[debtor]:
            if queue[0] in overtaking:
                break
            released.add(index := queue.popleft())
            _, creditor, amount_minor, _ = payments[index]
            net_positions[debtor] -= amount_minor
            net_positions[creditor] += amount_minor
            credited_accounts.append(creditor)
    return released


def _filter_fundable(
    funds: Sequence[int], payments: Sequence[Obligation], indexes: list[int]
) -> list[int]:
    """Leave out the payments that their debtor could not pay even if it received everything."""
    funds_ceiling = list(funds)
    fundable = []
    for index in indexes:
        funds_ceiling[payments[index].creditor] += payments[index].amount_minor
    for index in indexes:
        debtor, _, amount_minor, is_ordered = payments[index]
        if amount_minor <= funds_ceiling[debtor]:
            fundable.append(index)
        if is_ordered:
            funds_ceiling[debtor] -= amount_minor
    return fundable


def _drop_latest_until_funded(
    funds: Sequence[int], payments: Sequence[Obligation], indexes: list[int]
) -> tuple[set[int], list[int]]:
    """Drop the latest payment of a debtor that is short until none is.

    Returns the payments that remain, which are the same in any order of debtors, and the positions.
    """
    net_positions = _compute_net_positions(funds, payments, indexes)
    queues = _group_by_debtor(payments, indexes)
    short_debtors = [account for account in queues if net_positions[account] < 0]
    while short_debtors:
        debtor = short_debtors.pop()
        while net_positions[debtor] < 0:
            _, creditor, amount_minor, _ = payments[queues[debtor].pop()]
            net_positions[debtor] += amount_minor
            net_positions[creditor] -= amount_minor
            if -amount_minor <= net_positions[creditor] < 0:
                short_debtors.append(creditor)
    return {index for queue in queues.values() for index in queue}, net_positions


def _compute_shortfall_change(
    shortfall: int, other_position: int, amount_minor: int, power: int
) -> int:
    """Return what a move leaves of one account's shortfall, plus what it adds to the other's."""
    remaining, before = shortfall - amount_minor, -other_position
    after = before + amount_minor
    if power == 1:
        return remaining * (remaining > 0) + after * (after > 0) - before * (before > 0)
    return (
        remaining * remaining * (remaining > 0)
        + after * after * (after > 0)
        - before * before * (before > 0)
    )


class _LocalSearch:
    """Covers the largest shortfall, again and again, with the move that fits it best.

    A move drops a normal payment of the account that is short, or restores a dropped payment to it.
    Without restoring, one poor choice starts a chain of drops that can unwind most of the set.
    """

    def __init__(
        self, funds: list[int], payments: Sequence[Obligation], indexes: list[int]
    ) -> None:
        """`indexes` must list the payments by descending amount."""
        self._payments = payments
        self.net = net_positions = _compute_net_positions(funds, payments, indexes)
        self._ordered_payments = _group_by_debtor(
            payments, sorted([index for index in indexes if payments[index].is_ordered])
        )
        self._outgoing: list[list[_Move]] = [[] for _ in funds]
        self._dropped: list[list[_Move]] = [[] for _ in funds]
        """The dropped normal payments to each account."""
        self._restore_counts: Counter[int] = Counter()
        self._blocked_debtors: set[int] = set()
        """The debtors that have lost an ordered payment, and so cannot pay normal ones."""
        self._last_moved = -1
        for index in indexes:
            debtor, creditor, amount_minor, is_ordered = payments[index]
            if is_ordered:
                continue
            if amount_minor <= -net_positions[debtor] and amount_minor <= net_positions[creditor]:
                net_positions[debtor] += amount_minor
                net_positions[creditor] -= amount_minor
                self._dropped[creditor].append((amount_minor, index, debtor))
            else:
                self._outgoing[debtor].append((amount_minor, index, creditor))
        for moves in (*self._outgoing, *self._dropped):
            moves.reverse()

    def get_kept_payments(self) -> set[int]:
        normal = {index for moves in self._outgoing for _, index, _ in moves}
        return normal.union(*self._ordered_payments.values())

    def cover_shortfalls(self, width: int, power: int, moves_max: int) -> int | None:
        """Return the number of moves after which no account is short, or None if it takes more.

        Each move is chosen from the `width` payments whose amount is nearest to the shortfall.
        It minimizes the sum of the two accounts' shortfalls, each raised to `power` (1 or 2).
        """
        net_positions, moves = self.net, 0
        shortfalls = [
            (position, account) for account, position in enumerate(net_positions) if position < 0
        ]
        heapify(shortfalls)
        while shortfalls:
            position, account = heappop(shortfalls)
            if position != net_positions[account]:
                continue
            if moves == moves_max:
                return None
            moves += 1
            amount_minor, _, other = self._apply_best_move(account, width, power)
            net_positions[account] += amount_minor
            net_positions[other] -= amount_minor
            for affected in (account, other):
                if net_positions[affected] < 0:
                    heappush(shortfalls, (net_positions[affected], affected))
        return moves

    def _apply_best_move(self, account: int, width: int, power: int) -> _Move:
        net_positions, shortfall = self.net, -self.net[account]
        options = []
        for is_drop, moves in enumerate((self._dropped[account], self._outgoing[account])):
            # Of equal payments, drop the latest and restore the first.
            order_sign = -1 if is_drop else 1
            first = max(0, min(bisect_left(moves, (shortfall,)) - width // 2, len(moves) - width))
            options += [
                (
                    _compute_shortfall_change(shortfall, net_positions[other], amount, power),
                    is_drop,
                    amount,
                    order_sign * index,
                    slot,
                )
                for slot, (amount, index, other) in enumerate(moves[first : first + width], first)
                if is_drop or self._may_restore(index, other)
            ]
        if not options:
            self._blocked_debtors.add(account)
            payment = self._payments[index := self._ordered_payments[account].pop()]
            return payment.amount_minor, index, payment.creditor
        _, is_drop, _, _, slot = min(options)
        sides = self._dropped, self._outgoing
        amount_minor, index, other = move = sides[is_drop][account].pop(slot)
        insort(sides[not is_drop][other], (amount_minor, index, account))
        self._restore_counts[index] += not is_drop
        self._last_moved = index
        return move

    def _may_restore(self, index: int, debtor: int) -> bool:
        is_fresh = index != self._last_moved and self._restore_counts[index] < _RESTORES_MAX
        return is_fresh and debtor not in self._blocked_debtors


class _Solver:
    """Stages 2 and 3, over the payments at the positions `indexes`."""

    def __init__(
        self, funds: list[int], payments: Sequence[Obligation], indexes: list[int], steps_max: int
    ) -> None:
        self._funds, self._payments, self._indexes = funds, payments, indexes
        self._queues = _group_by_debtor(payments, indexes)
        self.steps_left = steps_max
        self.best: set[int] = set()
        self._best_minor = 0

    def solve(self) -> bool:
        """Set `best`, and return whether it is known to be the most valuable set."""
        count = len(self._indexes)
        self.steps_left -= _SETUP_STEPS * count
        in_order = _drop_latest_until_funded(self._funds, self._payments, self._indexes)
        self._update_best(in_order[0])
        if len(self.best) == count:
            return True
        by_size = sorted(self._indexes, key=lambda index: self._payments[index].amount_minor)[::-1]
        for width, power in _ATTEMPTS:
            setup_steps = _SETUP_STEPS * count + len(self._funds)
            move_steps = _MOVE_STEPS + width // 2
            moves_max = min(3 * count, (self.steps_left - setup_steps) * 2 // 3 // move_steps)
            if moves_max <= 0:
                break
            search = _LocalSearch(self._funds, self._payments, by_size)
            moves = search.cover_shortfalls(width, power, moves_max)
            self.steps_left -= setup_steps + move_steps * (moves_max if moves is None else moves)
            if moves is not None:
                self._refill_and_update_best(search.get_kept_payments(), search.net)
        self._refill_and_update_best(*in_order)
        if count > SEARCH_PAYMENTS_MAX:
            return False
        net_positions = _compute_net_positions(self._funds, self._payments, self._indexes)
        return self._branch_and_bound(
            set(self._indexes), net_positions, set(), self._total_value(self._indexes)
        )

    def _total_value(self, selected: Iterable[int]) -> int:
        return sum([self._payments[index].amount_minor for index in selected])

    def _update_best(self, selected: set[int]) -> None:
        value_minor = self._total_value(selected)
        if value_minor > self._best_minor:
            self.best, self._best_minor = set(selected), value_minor

    def _refill_and_update_best(self, selected: set[int], net_positions: list[int]) -> None:
        self._refill(selected, net_positions)
        self._update_best(selected)

    def _refill(self, selected: set[int], net_positions: list[int]) -> None:
        """Add dropped payments again, in queue order, while they fit and steps are left."""
        dropped = _group_by_debtor(
            self._payments, [index for index in self._indexes if index not in selected]
        )
        credited_accounts = dict.fromkeys(dropped)
        while credited_accounts:
            del credited_accounts[debtor := next(iter(credited_accounts))]
            cost = 1 + len(dropped[debtor]) // 2
            if cost > self.steps_left:
                return
            self.steps_left -= cost
            for index in dropped[debtor]:
                _, creditor, amount_minor, is_ordered = self._payments[index]
                if amount_minor <= net_positions[debtor]:
                    selected.add(index)
                    net_positions[debtor] -= amount_minor
                    net_positions[creditor] += amount_minor
                    if creditor in dropped:
                        credited_accounts[creditor] = None
                elif is_ordered:
                    break
            dropped[debtor] = [index for index in dropped[debtor] if index not in selected]

    def _branch_and_bound(
        self, selected: set[int], net_positions: list[int], fixed: set[int], value_minor: int
    ) -> bool:
        """Try each way to cover the largest shortfall without dropping a `fixed` payment.

        Returns False if the steps ran out.
        """
        cost = _NODE_STEPS + len(self._queues) // 4
        if self.steps_left < cost:
            return False
        self.steps_left -= cost
        shortfalls = [
            (net_positions[account], account)
            for account in self._queues
            if net_positions[account] < 0
        ]
        if value_minor + sum([position for position, _ in shortfalls]) <= self._best_minor:
            return True
        if not shortfalls:
            self._update_best(selected)
            return True
        debtor = min(shortfalls)[1]
        debtor_payments = [index for index in self._queues[debtor] if index in selected]
        droppable = [
            index for index in debtor_payments if not self._payments[index].is_ordered
        ] or debtor_payments[-1:]
        branches = [index for index in reversed(droppable) if index not in fixed]
        for index in branches:
            _, creditor, amount_minor, _ = self._payments[index]
            selected.remove(index)
            net_positions[debtor] += amount_minor
            net_positions[creditor] -= amount_minor
            if not self._branch_and_bound(
                selected, net_positions, fixed, value_minor - amount_minor
            ):
                return False
            net_positions[debtor] -= amount_minor
            net_positions[creditor] += amount_minor
            selected.add(index)
            fixed.add(index)
        fixed.difference_update(branches)
        return True
