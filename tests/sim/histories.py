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


class _Line:
    """A time-ordered list of calls and returns, from which the search removes and reinserts
    operations.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        moments = [(each.invoked, number, True) for number, each in enumerate(operations)]
        for number, each in enumerate(operations):
            if each.returned is not None:
                moments.append((each.returned, number, False))
        moments.sort()
        self.events = [(number, call) for _, number, call in moments]
        last = len(self.events)
        self.head: int = last
        self.end: int = last
        self.next: list[int] = [*range(1, last + 1), 0]
        self.before = [last, *range(last)]
        self.call_at = {number: at for at, (number, call) in enumerate(self.events) if call}
        self.return_at = {number: at for at, (number, call) in enumerate(self.events) if not call}

    @property
    def first(self) -> int:
        return self.next[self.head]

    def lift(self, number: int) -> None:
        self._out(self.call_at[number])
        if number in self.return_at:
            self._out(self.return_at[number])

    def put_back(self, number: int) -> None:
        if number in self.return_at:
            self._in(self.return_at[number])
        self._in(self.call_at[number])

    def _out(self, at: int) -> None:
        self.next[self.before[at]], self.before[self.next[at]] = self.next[at], self.before[at]

    def _in(self, at: int) -> None:
        self.next[self.before[at]] = self.before[self.next[at]] = at


def strictly_serialisable(
    operations: Sequence[Operation], first_state: Hashable, step: Step
) -> bool:
    """Return whether some order of the operations explains every response. An empty history
    passes.
    """
    line = _Line(operations)
    state, placed = first_state, 0
    owed = len(line.return_at)
    """Operations that returned must be placed in the order; the others are optional."""
    undo: list[tuple[int, Hashable]] = []
    seen: set[tuple[int, Hashable]] = set()
    at = line.first
    while owed:
        number, is_call = line.events[at] if at != line.end else (-1, False)
        if is_call:
            each = operations[number]
            after = step(state, each.call, each.answer)
            mark = (placed | 1 << number, after)
            if after is not None and mark not in seen:
                seen.add(mark)
                undo.append((number, state))
                placed, state = mark
                owed -= number in line.return_at
                line.lift(number)
                at = line.first
            else:
                at = line.next[at]
            continue
        # An operation returned before any remaining one could take effect, so backtrack.
        if not undo:
            return False
        number, state = undo.pop()
        placed ^= 1 << number
        owed += number in line.return_at
        line.put_back(number)
        at = line.next[line.call_at[number]]
    return True


# -- models ----------------------------------------------------------------------------------------

REFUSED = "refused"
"""The response to a failed compare-and-swap, or to a payment with insufficient funds."""


def register(state: Any, call: Any, answer: Any) -> Hashable | None:
    """Model a register. The state is (value,), and the calls are ("read",), ("write", v) and
    ("cas", expected, new).
    """
    match call:
        case ("read",):
            return state if answer in ((), state) or answer is UNKNOWN else None
        case ("write", value):
            return (value,)
        case ("cas", expected, new):
            if answer is UNKNOWN:
                return (new,) if state == (expected,) else state
            if state == (expected,):
                return None if answer == REFUSED else (new,)
            return state if answer == REFUSED else None
    raise ValueError(call)


def text(state: Any, call: Any, answer: Any) -> Hashable | None:
    """Model one key of a key-value store. The state is its text, and the calls are ("get",),
    ("put", s) and ("append", s).
    """
    match call:
        case ("get",):
            return state if answer is UNKNOWN or answer == state else None
        case ("put", value):
            return str(value)
        case ("append", value):
            return str(state) + str(value)
    raise ValueError(call)


def bank(state: Any, call: Any, answer: Any) -> Hashable | None:
    """Model a bank whose state is the sorted non-zero balances, as ((account, asset), amount).

    The calls are ("issue", creditor, asset, amount), ("transfer", debtor, creditor, asset, amount),
    ("read", account, asset) and ("other",). The answer is "settled", `REFUSED` for insufficient
    funds, or an amount for a read. Any other answer is a rejection unrelated to balances.
    """
    held = dict(state)
    match call:
        case ("read", account, asset):
            return state if answer == held.get((account, asset), 0) else None
        case ("issue", creditor, asset, amount) if answer == "settled":
            return _with(held, [((creditor, asset), amount)])
        case ("transfer", debtor, creditor, asset, amount) if answer in ("settled", REFUSED):
            covered = held.get((debtor, asset), 0) >= amount
            if covered != (answer == "settled"):
                return None
            moves = [((debtor, asset), -amount), ((creditor, asset), amount)]
            return _with(held, moves) if covered else state
    unchanged: Hashable = state
    return unchanged


def _with(held: dict[Any, int], moves: Iterable[tuple[Any, int]]) -> Hashable:
    for place, amount in moves:
        held[place] = held.get(place, 0) + amount
    return tuple(sorted(pair for pair in held.items() if pair[1]))
