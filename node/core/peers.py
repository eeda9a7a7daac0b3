"""Tracks the connected peers, including which of them are validators and which can be asked for
final blocks.

The lists are updated when connections change, because they are read after every event.
"""

from collections.abc import Iterable

from tallystick.network.wire import bounds
from tallystick.network.wire.ids import NodeId


class Peers:
    """The connected peers, including observers."""

    def __init__(self) -> None:
        self.up: set[NodeId] = set()
        self.members: list[NodeId] = []
        """Ids of the connected validators, ascending."""
        self.sources: list[NodeId] = []
        """Ids of the connected validators of any epoch, ascending. These peers may have final
        blocks.
        """
        self._ids: frozenset[NodeId] = frozenset()

    def came(self, peer: NodeId) -> None:
        self.up.add(peer)
        self._sort()

    def left(self, peer: NodeId) -> None:
        self.up.discard(peer)
        self._sort()

    def epoch_of(self, members: Iterable[NodeId]) -> None:
        """Switch to the validator set of a new epoch."""
        self._ids = frozenset(members)
        self._sort()

    def _sort(self) -> None:
        self.members = sorted(self.up & self._ids)
        self.sources = sorted(peer for peer in self.up if peer <= bounds.MEMBER_ID_MAX)
