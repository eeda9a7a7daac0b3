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
        self._member_ids: frozenset[NodeId] = frozenset()

    def on_connected(self, peer: NodeId) -> None:
        self.up.add(peer)
        self._rebuild_peer_lists()

    def on_disconnected(self, peer: NodeId) -> None:
        self.up.discard(peer)
        self._rebuild_peer_lists()

    def set_members(self, members: Iterable[NodeId]) -> None:
        """Switch to the validator set of a new epoch."""
        self._member_ids = frozenset(members)
        self._rebuild_peer_lists()

    def _rebuild_peer_lists(self) -> None:
        self.members = sorted(self.up & self._member_ids)
        self.sources = sorted(peer for peer in self.up if peer <= bounds.MEMBER_ID_MAX)
