"""Bounded exhaustive search of a specification's states. The search is breadth-first, so a
violation comes with a shortest trace.
"""

from collections import deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

State = TypeVar("State", bound=Hashable)


class BoundedModel(Protocol[State]):
    def initial_state(self) -> State: ...

    def iter_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        """Yield (action name, next state) for each possible transition."""
        ...

    def canonicalize(self, state: State) -> State:
        """Return one representative for all states that differ only by a renaming of validators."""
        ...

    def find_violation(self, state: State) -> str:
        """Describe the violation in this state, or return an empty string."""
        ...


@dataclass
class SearchResult:
    states: int = 0
    violation: str = ""
    trace: list[str] = field(default_factory=list)


def search(model: BoundedModel[State], states_max: int) -> SearchResult:
    """Explore all reachable states. Raise an error beyond `states_max`, because an incomplete
    search proves nothing.
    """
    start = model.canonicalize(model.initial_state())
    parents: dict[State, tuple[State, str] | None] = {start: None}
    queue = deque([start])
    while queue:
        state = queue.popleft()
        for action, next_state in model.iter_transitions(state):
            if next_state in parents:  # most transitions end here, without the cost of renaming
                continue
            canonical_state = model.canonicalize(next_state)
            if canonical_state in parents:
                continue
            parents[canonical_state] = (state, action)
            violation = model.find_violation(canonical_state)
            if violation:
                return SearchResult(len(parents), violation, _build_trace(parents, canonical_state))
            queue.append(canonical_state)
        if len(parents) > states_max:
            raise AssertionError(f"more than {states_max} states: the bound of the search is wrong")
    return SearchResult(len(parents))


def _build_trace(parents: dict[State, tuple[State, str] | None], state: State) -> list[str]:
    actions: list[str] = []
    step = parents[state]
    while step is not None:
        actions.append(step[1])
        step = parents[step[0]]
    return actions[::-1]
