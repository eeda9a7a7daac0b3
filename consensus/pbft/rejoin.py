"""Brings back a validator that has left the view alone, by changing to the next view.

That can happen after a restart. Such a validator must never vote in the old view again, because its
VIEW-CHANGE message would then omit a certificate. It keeps reporting its status. The leader
responds by complaining about its own view, and the followers complain if it does not.

A malicious validator can send the same reports, so a view is given up only once it is a minute old.
"""

from dataclasses import dataclass, field

from tallystick.network.wire.ids import NodeId

VIEW_AGE_MS_MIN = 60_000
"""How long a view lasts before it is given up for a single validator. View 0 is exempt."""

LEADER_WAIT_MS = 5_000
"""How long a validator must report from a later view before the leader hands over. Followers wait
twice as long.
"""


@dataclass(slots=True)
class RejoinTimer:
    """Decides when to leave the current view for a validator that is waiting in a later one."""

    earliest_ms: int = 0
    _first_report_ms: dict[NodeId, int] = field(default_factory=dict)

    def on_view_entered(self, now_ms: int) -> None:
        self.earliest_ms = now_ms + VIEW_AGE_MS_MIN
        self._first_report_ms.clear()

    def record_report(self, sender: NodeId, is_leader: bool, now_ms: int) -> bool:
        """Record that `sender` is waiting in a later view, and return whether to complain now."""
        since_ms = self._first_report_ms.setdefault(sender, now_ms)
        wait_ms = LEADER_WAIT_MS if is_leader else 2 * LEADER_WAIT_MS
        return now_ms >= max(self.earliest_ms, since_ms + wait_ms)
