"""Counts whose word a statement is: once f+1 members say the same, one of them is honest."""

from collections.abc import Set as AbstractSet

from tallystick.wallet.transport.endpoints import Endpoints
from tallystick.wallet.verification.response_checks import Checker


class Voices:
    """The nodes whose word counts, known by their TLS keys: a member with two addresses has one voice, and a balancer has none of its own."""

    def __init__(self, checker: Checker, endpoints: Endpoints) -> None:
        known = frozenset[bytes]().union(*(each.entry.pins for each in endpoints.all))
        self._keys = frozenset(filter(checker.is_member, known)) or known
        self.needed = max(1, min(checker.members.faults + 1, len(self._keys)))
        """f+1, or fewer if fewer are known."""

    def suffice(self, said: AbstractSet[bytes]) -> bool:
        """Whether f+1 of these keys count."""
        return self.count(said) >= self.needed

    def count(self, said: AbstractSet[bytes]) -> int:
        """How many of these keys count: an observer's does not."""
        return len(said & self._keys)
