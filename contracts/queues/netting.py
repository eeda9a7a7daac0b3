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
    settled_indexes = _settle_queue_heads(net_positions, payments, overtaking)
    unsettled_indexes = [index for index in range(len(payments)) if index not in settled_indexes]
    candidates = _filter_fundable(net_positions, payments, unsettled_indexes)
    preparation_steps = 3 * len(payments)
    solver = _Solver(net_positions, payments, candidates, steps_max - preparation_steps)
    is_final = solver.solve()
    steps_used = steps_max - solver.steps_left
    return NettingResult(sorted(settled_indexes | solver.best), steps_used, is_final)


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
    """Settle payments one by one, strictly in queue order, and update `net_positions`."""
    queues = {
        account: deque(indexes)
        for account, indexes in _group_by_debtor(payments, range(len(payments))).items()
    }
    settled_indexes = set()
    credited_accounts = deque(queues)
    while credited_accounts:
        debtor = credited_accounts.popleft()
        queue = queues.get(debtor)
        while queue and payments[queue[0]].amount_minor <= net_positions[debtor]:
            if queue[0] in overtaking:
                break
            index = queue.popleft()
            settled_indexes.add(index)
            _, creditor, amount_minor, _ = payments[index]
            net_positions[debtor] -= amount_minor
            net_positions[creditor] += amount_minor
            credited_accounts.append(creditor)
    return settled_indexes


def _filter_fundable(
    funds: Sequence[int], payments: Sequence[Obligation], indexes: list[int]
) -> list[int]:
    """Leave out the payments that their debtor could not pay even if it received everything."""
    funds_ceiling = list(funds)
    fundable_indexes = []
    for index in indexes:
        funds_ceiling[payments[index].creditor] += payments[index].amount_minor
    for index in indexes:
        debtor, _, amount_minor, is_ordered = payments[index]
        if amount_minor <= funds_ceiling[debtor]:
            fundable_indexes.append(index)
        if is_ordered:
            funds_ceiling[debtor] -= amount_minor
    return fundable_indexes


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
            has_become_short = -amount_minor <= net_positions[creditor] < 0
            if has_become_short:
                short_debtors.append(creditor)
    return {index for queue in queues.values() for index in queue}, net_positions


def _compute_shortfall_change(
    shortfall: int, other_position: int, amount_minor: int, power: int
) -> int:
    """Return what a move leaves of one account's shortfall, plus what it adds to the other's."""
    remaining, before = shortfall - amount_minor, -other_position
    after = before + amount_minor
    change = 0
    if remaining > 0:
        change += remaining**power
    if after > 0:
        change += after**power
    if before > 0:
        change -= before**power
    return change


class _LocalSearch:
    """Covers the largest shortfall, again and again, with the move that fits it best.

    A move drops a normal payment of the account that is short, or restores a dropped payment to it.
    Without restoring, one poor choice starts a chain of drops that can unwind most of the set.
    """

    def __init__(
        self, funds: list[int], payments: Sequence[Obligation], indexes: list[int]
    ) -> None:
        """Start from all payments, and drop those that safely reduce a shortfall.

        `indexes` must list the payments by descending amount.
        """
        self._payments = payments
        self.net_positions = net_positions = _compute_net_positions(funds, payments, indexes)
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
        net_positions = self.net_positions
        move_count = 0
        shortfalls = [
            (net_position, account)
            for account, net_position in enumerate(net_positions)
            if net_position < 0
        ]
        heapify(shortfalls)
        while shortfalls:
            net_position, account = heappop(shortfalls)
            if net_position != net_positions[account]:
                continue  # a stale heap entry
            if move_count == moves_max:
                return None
            move_count += 1
            amount_minor, _, counterparty = self._apply_best_move(account, width, power)
            net_positions[account] += amount_minor
            net_positions[counterparty] -= amount_minor
            for party in (account, counterparty):
                if net_positions[party] < 0:
                    heappush(shortfalls, (net_positions[party], party))
        return move_count

    def _apply_best_move(self, account: int, width: int, power: int) -> _Move:
        """Reduce an account's shortfall by dropping an outgoing payment or restoring an incoming
        one. Only `width` payments of each kind, with amounts near the shortfall, are compared.
        """
        net_positions = self.net_positions
        shortfall = -net_positions[account]
        options = []
        for is_drop, moves in enumerate((self._dropped[account], self._outgoing[account])):
            # Of equal payments, drop the latest and restore the first.
            order_sign = -1 if is_drop else 1
            closest_slot = bisect_left(moves, (shortfall,))
            start = max(0, min(closest_slot - width // 2, len(moves) - width))
            options += [
                (
                    _compute_shortfall_change(shortfall, net_positions[party], amount, power),
                    is_drop,
                    amount,
                    order_sign * index,
                    slot,
                )
                for slot, (amount, index, party) in enumerate(moves[start : start + width], start)
                if is_drop or self._may_restore(index, party)
            ]
        if not options:
            self._blocked_debtors.add(account)
            index = self._ordered_payments[account].pop()
            payment = self._payments[index]
            return payment.amount_minor, index, payment.creditor
        _, is_drop, _, _, slot = min(options)
        source = self._outgoing if is_drop else self._dropped
        destination = self._dropped if is_drop else self._outgoing
        move = source[account].pop(slot)
        amount_minor, index, party = move
        insort(destination[party], (amount_minor, index, account))
        if not is_drop:
            self._restore_counts[index] += 1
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
        payment_count = len(self._indexes)
        self.steps_left -= _SETUP_STEPS * payment_count
        fifo_selection, fifo_positions = _drop_latest_until_funded(
            self._funds, self._payments, self._indexes
        )
        self._update_best(fifo_selection)
        if len(self.best) == payment_count:
            return True
        largest_first = sorted(self._indexes, key=lambda index: self._payments[index].amount_minor)
        largest_first.reverse()
        for width, power in _ATTEMPTS:
            setup_steps = _SETUP_STEPS * payment_count + len(self._funds)
            move_steps = _MOVE_STEPS + width // 2
            search_steps = (self.steps_left - setup_steps) * 2 // 3
            moves_max = min(3 * payment_count, search_steps // move_steps)
            if moves_max <= 0:
                break
            search = _LocalSearch(self._funds, self._payments, largest_first)
            moves = search.cover_shortfalls(width, power, moves_max)
            self.steps_left -= setup_steps + move_steps * (moves_max if moves is None else moves)
            if moves is not None:
                self._restore_and_update_best(search.get_kept_payments(), search.net_positions)
        self._restore_and_update_best(fifo_selection, fifo_positions)
        if payment_count > SEARCH_PAYMENTS_MAX:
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

    def _restore_and_update_best(self, selected: set[int], net_positions: list[int]) -> None:
        self._restore_dropped_payments(selected, net_positions)
        self._update_best(selected)

    def _restore_dropped_payments(self, selection: set[int], net_positions: list[int]) -> None:
        """Add dropped payments again, in queue order, while they fit and steps are left."""
        dropped_by_debtor = _group_by_debtor(
            self._payments, [index for index in self._indexes if index not in selection]
        )
        credited_accounts = dict.fromkeys(dropped_by_debtor)
        while credited_accounts:
            debtor = next(iter(credited_accounts))
            del credited_accounts[debtor]
            cost = 1 + len(dropped_by_debtor[debtor]) // 2
            if cost > self.steps_left:
                return
            self.steps_left -= cost
            for index in dropped_by_debtor[debtor]:
                _, creditor, amount_minor, is_ordered = self._payments[index]
                if amount_minor <= net_positions[debtor]:
                    selection.add(index)
                    net_positions[debtor] -= amount_minor
                    net_positions[creditor] += amount_minor
                    if creditor in dropped_by_debtor:
                        credited_accounts[creditor] = None
                elif is_ordered:
                    break
            dropped_by_debtor[debtor] = [
                index for index in dropped_by_debtor[debtor] if index not in selection
            ]

    def _branch_and_bound(
        self, selection: set[int], net_positions: list[int], fixed: set[int], value_minor: int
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
        upper_bound_minor = value_minor + sum([position for position, _ in shortfalls])
        if upper_bound_minor <= self._best_minor:
            return True
        if not shortfalls:
            self._update_best(selection)
            return True
        _, debtor = min(shortfalls)
        debtor_payments = [index for index in self._queues[debtor] if index in selection]
        normal_payments = [
            index for index in debtor_payments if not self._payments[index].is_ordered
        ]
        drop_candidates = normal_payments or debtor_payments[-1:]
        branches = [index for index in reversed(drop_candidates) if index not in fixed]
        for index in branches:
            _, creditor, amount_minor, _ = self._payments[index]
            selection.remove(index)
            net_positions[debtor] += amount_minor
            net_positions[creditor] -= amount_minor
            remaining_minor = value_minor - amount_minor
            if not self._branch_and_bound(selection, net_positions, fixed, remaining_minor):
                return False
            net_positions[debtor] -= amount_minor
            net_positions[creditor] += amount_minor
            selection.add(index)
            fixed.add(index)
        fixed.difference_update(branches)
        return True
