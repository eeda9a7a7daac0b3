"""Invariant checkers that run after every simulation step, under any faults.

Checkers do not depend on a node's internals. They read frames, responses, durable records and
certified ledgers, and recompute everything else.
"""


class Violation(Exception):
    """An invariant violation. `invariant` is the short name shown in the table of failures."""

    def __init__(self, invariant: str, message: str) -> None:
        self.invariant = invariant
        self.message = message
        super().__init__(f"{invariant}: {message}")


def require(condition: bool, invariant: str, sentence: str) -> None:
    """Raise `Violation` unless `condition` holds."""
    if not condition:
        raise Violation(invariant, sentence)
