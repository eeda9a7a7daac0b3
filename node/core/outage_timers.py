"""Tracks how long peers have been disconnected, disk writes have been pending and final blocks have
been missing.

`node.core.stall_diagnosis` uses these times to explain a stall.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from tallystick.network.wire.ids import NodeId


@dataclass(slots=True)
class StallTimes:
    """The start times of ongoing stall conditions, measured in `now_ms`."""

    node_id: NodeId
    began_at_height: int
    """The last final height that this process found on disk at startup."""
    down_since_ms: dict[NodeId, int]
    """When each disconnected validator went down, or our start time if it never connected."""
    disk_since_ms: int | None = None
    """The time since which writes have been pending without any becoming durable. None if no write
    is pending.
    """
    behind_since_ms: int = 0

    @classmethod
    def from_members(
        cls, me: NodeId, members: Iterable[NodeId], height: int, now_ms: int
    ) -> "StallTimes":
        return cls(me, height, {member: now_ms for member in members if member != me})

    def on_peer_up(self, peer: NodeId) -> None:
        self.down_since_ms.pop(peer, None)

    def on_peer_down(self, peer: NodeId, now_ms: int) -> None:
        """Record that the validator `peer` has disconnected."""
        self.down_since_ms[peer] = now_ms

    def on_write_started(self, now_ms: int) -> None:
        """Record that a write batch was passed to the disk writer."""
        if self.disk_since_ms is None:
            self.disk_since_ms = now_ms

    def on_write_durable(self, now_ms: int, has_pending_writes: bool) -> None:
        """Record that a write batch became durable. `has_pending_writes` is True if other batches
        are still pending.
        """
        self.disk_since_ms = now_ms if has_pending_writes else None
