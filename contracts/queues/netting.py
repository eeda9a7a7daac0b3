"""Chooses queued payments that can settle together, deterministically and in bounded steps.

A set is valid if no debtor ends below zero, each debtor's ordered (urgent and high) payments in it
are a prefix of their queue, and a normal payment is in it only with all of its debtor's ordered
ones. `choose` works in three stages:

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
"""The steps that `choose` needs for each payment to get as far as a local search."""

SEARCH_PAYMENTS_MAX: Final = 32
"""The most payments for which stage 3 runs."""

_ATTEMPTS: Final = ((16, 1), (32, 2), (32, 1), (8, 1))
"""The width and power of each local search; see `_LocalSearch.cover`."""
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


class Choice(NamedTuple):
    """The result of `choose`."""

    payments: list[int]
    """The positions of the chosen payments, in ascending order."""
    steps: int
    is_final: bool
    """Whether it is certain that nothing else can settle afterwards."""


_Move: TypeAlias = tuple[int, int, int]
"""A normal payment as one account sees it: (amount, position, the other account)."""


def choose(
    funds: Sequence[int],
    payments: Sequence[Obligation],
    steps_max: int,
    overtaking: Container[int] = (),
) -> Choice:
    """Return a valid set of payments, given what each account can spend.

    Each debtor's payments must be in queue order. `steps_max` must be at least `STEPS_PER_PAYMENT`
    for each payment. `overtaking` has the payments that follow one which the caller has left out.
    They are not at the front of their queue, so stage 1 stops at them.
    """
    net = list(funds)
    released = _release_fronts(net, payments, overtaking)
    rest = _plausible(net, payments, [at for at in range(len(payments)) if at not in released])
    solver = _Solver(net, payments, rest, steps_max - 3 * len(payments))
    is_final = solver.solve()
    return Choice(sorted(released | solver.best), steps_max - solver.steps_left, is_final)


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


def _release_fronts(
    net: list[int], payments: Sequence[Obligation], overtaking: Container[int]
) -> set[int]:
    """Settle payments one by one, strictly in queue order, and update `net`."""
    queues = {name: deque(each) for name, each in _queues(payments, range(len(payments))).items()}
    released, credited = set(), deque(queues)
    while credited:
        queue = queues.get(debtor := credited.popleft())
        while queue and payments[queue[0]].amount_minor <= net[debtor]:
            if queue[0] in overtaking:
                break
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


def _keep_order(
    funds: Sequence[int], payments: Sequence[Obligation], among: list[int]
) -> tuple[set[int], list[int]]:
    """Drop the latest payment of a debtor that is short until none is.

    Returns the payments that remain, which are the same in any order of debtors, and the positions.
    """
    net, queues = _positions(funds, payments, among), _queues(payments, among)
    short = [name for name in queues if net[name] < 0]
    while short:
        debtor = short.pop()
        while net[debtor] < 0:
            _, creditor, amount_minor, _ = payments[queues[debtor].pop()]
            net[debtor] += amount_minor
            net[creditor] -= amount_minor
            if -amount_minor <= net[creditor] < 0:
                short.append(creditor)
    return {at for queue in queues.values() for at in queue}, net


def _shortfall_change(short: int, other_position: int, amount_minor: int, power: int) -> int:
    """Return what a move leaves of one account's shortfall, plus what it adds to the other's."""
    left, before = short - amount_minor, -other_position
    after = before + amount_minor
    if power == 1:
        return left * (left > 0) + after * (after > 0) - before * (before > 0)
    return left * left * (left > 0) + after * after * (after > 0) - before * before * (before > 0)


class _LocalSearch:
    """Covers the largest shortfall, again and again, with the move that fits it best.

    A move drops a normal payment of the account that is short, or restores a dropped payment to it.
    Without restoring, one poor choice starts a chain of drops that can unwind most of the set.
    """

    def __init__(self, funds: list[int], payments: Sequence[Obligation], among: list[int]) -> None:
        """`among` must list the payments by descending amount."""
        self._payments = payments
        self.net = net = _positions(funds, payments, among)
        self._ordered = _queues(payments, sorted([at for at in among if payments[at].is_ordered]))
        self._outgoing: list[list[_Move]] = [[] for _ in funds]
        self._dropped: list[list[_Move]] = [[] for _ in funds]
        """The dropped normal payments to each account."""
        self._restored: Counter[int] = Counter()
        self._blocked: set[int] = set()
        """The debtors that have lost an ordered payment, and so cannot pay normal ones."""
        self._latest = -1
        for at in among:
            debtor, creditor, amount_minor, is_ordered = payments[at]
            if is_ordered:
                continue
            if amount_minor <= -net[debtor] and amount_minor <= net[creditor]:
                net[debtor] += amount_minor
                net[creditor] -= amount_minor
                self._dropped[creditor].append((amount_minor, at, debtor))
            else:
                self._outgoing[debtor].append((amount_minor, at, creditor))
        for moves in (*self._outgoing, *self._dropped):
            moves.reverse()

    def kept(self) -> set[int]:
        normal = {at for moves in self._outgoing for _, at, _ in moves}
        return normal.union(*self._ordered.values())

    def cover(self, width: int, power: int, moves_max: int) -> int | None:
        """Return the number of moves after which no account is short, or None if it takes more.

        Each move is chosen from the `width` payments whose amount is nearest to the shortfall.
        It minimizes the sum of the two accounts' shortfalls, each raised to `power` (1 or 2).
        """
        net, moves = self.net, 0
        short = [(position, name) for name, position in enumerate(net) if position < 0]
        heapify(short)
        while short:
            position, name = heappop(short)
            if position != net[name]:
                continue
            if moves == moves_max:
                return None
            moves += 1
            amount_minor, _, other = self._move(name, width, power)
            net[name] += amount_minor
            net[other] -= amount_minor
            for each in (name, other):
                if net[each] < 0:
                    heappush(short, (net[each], each))
        return moves

    def _move(self, name: int, width: int, power: int) -> _Move:
        net, short = self.net, -self.net[name]
        options = []
        for drops, moves in enumerate((self._dropped[name], self._outgoing[name])):
            later = -1 if drops else 1  # of equal payments, drop the latest and restore the first
            first = max(0, min(bisect_left(moves, (short,)) - width // 2, len(moves) - width))
            options += [
                (
                    _shortfall_change(short, net[other], amount, power),
                    drops,
                    amount,
                    later * at,
                    place,
                )
                for place, (amount, at, other) in enumerate(moves[first : first + width], first)
                if drops or self._may_restore(at, other)
            ]
        if not options:
            self._blocked.add(name)
            payment = self._payments[at := self._ordered[name].pop()]
            return payment.amount_minor, at, payment.creditor
        _, drops, _, _, place = min(options)
        sides = self._dropped, self._outgoing
        amount_minor, at, other = move = sides[drops][name].pop(place)
        insort(sides[not drops][other], (amount_minor, at, name))
        self._restored[at] += not drops
        self._latest = at
        return move

    def _may_restore(self, at: int, debtor: int) -> bool:
        is_fresh = at != self._latest and self._restored[at] < _RESTORES_MAX
        return is_fresh and debtor not in self._blocked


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
        self.steps_left -= _SETUP_STEPS * count
        in_order = _keep_order(self._funds, self._payments, self._among)
        self._offer(in_order[0])
        if len(self.best) == count:
            return True
        by_size = sorted(self._among, key=lambda at: self._payments[at].amount_minor)[::-1]
        for width, power in _ATTEMPTS:
            setup = _SETUP_STEPS * count + len(self._funds)
            move_steps = _MOVE_STEPS + width // 2
            moves_max = min(3 * count, (self.steps_left - setup) * 2 // 3 // move_steps)
            if moves_max <= 0:
                break
            attempt = _LocalSearch(self._funds, self._payments, by_size)
            moves = attempt.cover(width, power, moves_max)
            self.steps_left -= setup + move_steps * (moves_max if moves is None else moves)
            if moves is not None:
                self._complete(attempt.kept(), attempt.net)
        self._complete(*in_order)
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

    def _complete(self, kept: set[int], net: list[int]) -> None:
        self._refill(kept, net)
        self._offer(kept)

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
