"""Checks whether a recorded history is strictly serialisable.

A history is strictly serialisable if some order of its operations satisfies a sequential model and
respects real time: an operation that ended before another began comes first. For a single object,
this is linearizability.

Sources: J. Wing and C. Gong, "Testing and Verifying Concurrent Objects" (1993), with G. Lowe's
memoisation of (operations placed, state) from "Testing for linearizability" (2017). The search is
exponential in the worst case. `checkers.history` checks a history with a known total order, such as
a ledger's, in one pass.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

Step = Callable[[Any, Any, Any], Hashable | None]
"""A model's transition function. It maps (state, call, answer) to the next state, or to None if the
answer is impossible. An answer of `UNKNOWN` was never observed.
"""

UNKNOWN = object()


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation in a history. `invoked` and `returned` are distinct timestamps from one clock.

    If `returned` is None, the operation never returned, and may have taken effect at any later time
    or not at all.
    """

    invoked: int
    returned: int | None
    call: Any
    answer: Any = UNKNOWN


class _EventList:
    """A time-ordered list of calls and returns, from which the search removes and reinserts
    operations.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        timeline = [
            (operation.invoked, number, True) for number, operation in enumerate(operations)
        ]
        for number, operation in enumerate(operations):
            if operation.returned is not None:
                timeline.append((operation.returned, number, False))
        timeline.sort()
        self.events = [(number, call) for _, number, call in timeline]
        last = len(self.events)
        self.head: int = last
        self.end: int = last
        self.next: list[int] = [*range(1, last + 1), 0]
        self.previous = [last, *range(last)]
        self.call_at = {
            number: position for position, (number, call) in enumerate(self.events) if call
        }
        self.return_at = {
            number: position for position, (number, call) in enumerate(self.events) if not call
        }

    @property
    def first(self) -> int:
        return self.next[self.head]

    def remove(self, number: int) -> None:
        self._unlink(self.call_at[number])
        if number in self.return_at:
            self._unlink(self.return_at[number])

    def restore(self, number: int) -> None:
        if number in self.return_at:
            self._relink(self.return_at[number])
        self._relink(self.call_at[number])

    def _unlink(self, position: int) -> None:
        self.next[self.previous[position]], self.previous[self.next[position]] = (
            self.next[position],
            self.previous[position],
        )

    def _relink(self, position: int) -> None:
        self.next[self.previous[position]] = self.previous[self.next[position]] = position


def is_strictly_serialisable(
    operations: Sequence[Operation], initial_state: Hashable, step: Step
) -> bool:
    """Return whether some order of the operations explains every response. An empty history
    passes.
    """
    events = _EventList(operations)
    state, placed = initial_state, 0
    remaining = len(events.return_at)
    """Operations that returned must be placed in the order; the others are optional."""
    undo: list[tuple[int, Hashable]] = []
    seen: set[tuple[int, Hashable]] = set()
    position = events.first
    while remaining:
        number, is_call = events.events[position] if position != events.end else (-1, False)
        if is_call:
            operation = operations[number]
            next_state = step(state, operation.call, operation.answer)
            search_key = (placed | 1 << number, next_state)
            if next_state is not None and search_key not in seen:
                seen.add(search_key)
                undo.append((number, state))
                placed, state = search_key
                remaining -= number in events.return_at
                events.remove(number)
                position = events.first
            else:
                position = events.next[position]
            continue
        # An operation returned before any remaining one could take effect, so backtrack.
        if not undo:
            return False
        number, state = undo.pop()
        placed ^= 1 << number
        remaining += number in events.return_at
        events.restore(number)
        position = events.next[events.call_at[number]]
    return True


# -- models ----------------------------------------------------------------------------------------

REFUSED = "refused"
"""The response to a failed compare-and-swap, or to a payment with insufficient funds."""


def register_model(state: Any, call: Any, response: Any) -> Hashable | None:
    """Model a register. The state is (value,), and the calls are ("read",), ("write", v) and
    ("cas", expected, new).
    """
    match call:
        case ("read",):
            return state if response in ((), state) or response is UNKNOWN else None
        case ("write", value):
            return (value,)
        case ("cas", expected, new):
            if response is UNKNOWN:
                return (new,) if state == (expected,) else state
            if state == (expected,):
                return None if response == REFUSED else (new,)
            return state if response == REFUSED else None
    raise ValueError(call)


def key_value_model(state: Any, call: Any, response: Any) -> Hashable | None:
    """Model one key of a key-value store. The state is its text, and the calls are ("get",),
    ("put", s) and ("append", s).
    """
    match call:
        case ("get",):
            return state if response is UNKNOWN or response == state else None
        case ("put", value):
            return str(value)
        case ("append", value):
            return str(state) + str(value)
    raise ValueError(call)


def bank_model(state: Any, call: Any, response: Any) -> Hashable | None:
    """Model a bank whose state is the sorted non-zero balances, as ((account, asset), amount).

    The calls are ("issue", creditor, asset, amount), ("transfer", debtor, creditor, asset, amount),
    ("read", account, asset) and ("other",). The answer is "settled", `REFUSED` for insufficient
    funds, or an amount for a read. Any other answer is a rejection unrelated to balances.
    """
    balances = dict(state)
    match call:
        case ("read", account, asset):
            return state if response == balances.get((account, asset), 0) else None
        case ("issue", creditor, asset, amount) if response == "settled":
            return _apply_moves(balances, [((creditor, asset), amount)])
        case ("transfer", debtor, creditor, asset, amount) if response in ("settled", REFUSED):
            covered = balances.get((debtor, asset), 0) >= amount
            if covered != (response == "settled"):
                return None
            moves = [((debtor, asset), -amount), ((creditor, asset), amount)]
            return _apply_moves(balances, moves) if covered else state
    unchanged: Hashable = state
    return unchanged


def _apply_moves(balances: dict[Any, int], moves: Iterable[tuple[Any, int]]) -> Hashable:
    for key, amount in moves:
        balances[key] = balances.get(key, 0) + amount
    return tuple(sorted(pair for pair in balances.items() if pair[1]))
