"""Checks how long each transaction waits at the honest validator that accepted it (I14).

The bound applies once the validators have recovered from the faults. Malicious ones stay active.
"""

from collections import deque
from dataclasses import dataclass, field

from tallystick.network.wire.ids import BodyId
from tallystick.node.core.mempool.pool import UNKNOWN_BANK
from tallystick.node.core.replica import Replica
from tests.sim.checkers import require
from tests.sim.hosts import Host
from tests.sim.plan import Plan

RECOVERY_MS_PER_LEADER = 20_000


def compute_wait_ms_max(plan: Plan) -> int:
    """Return the promised bound: five seconds, and three for each further malicious validator."""
    wait_ms = 2_000 + 3_000 * max(1, len(plan.hostile))
    return wait_ms * max(1_000, plan.parameters.view_timeout_ms) // 1_000


def compute_recovery_ms_max(plan: Plan) -> int:
    """Return the bound while validators still recover from faults.

    It doubles if two malicious validators lead in a row.
    """
    in_a_row = any((node + 1) % plan.members in plan.hostile for node in plan.hostile)
    return RECOVERY_MS_PER_LEADER * (2 if in_a_row else 1)


@dataclass(slots=True)
class WaitingTimeChecker:
    wait_ms_max: int
    recovery_ms_max: int
    """No transaction is due until this long after the faults have ended."""
    stable_since_ms: int | None = None
    overload_ms: int = 0
    """The additional time for what is submitted now, if it exceeds the load of the promise."""
    _submitted: dict[int, deque[tuple[int, Host, BodyId]]] = field(default_factory=dict)
    """By additional time."""

    def on_submitted(self, host: Host, body_id: BodyId, now_ms: int) -> None:
        self._submitted.setdefault(self.overload_ms, deque()).append((now_ms, host, body_id))

    def check(self, now_ms: int) -> None:
        if self.stable_since_ms is None or now_ms <= self.stable_since_ms + self.recovery_ms_max:
            return
        for overload_ms, queue in self._submitted.items():
            while queue and queue[0][0] + self.wait_ms_max + overload_ms < now_ms:
                submitted_ms, host, body_id = queue.popleft()
                require(
                    not _is_waiting(host, body_id),
                    "I14",
                    f"a payment submitted to {host.name} at {submitted_ms} still waits at {now_ms}",
                )


def _is_waiting(host: Host, body_id: BodyId) -> bool:
    core = host.core
    if not (host.honest and isinstance(core, Replica) and core.is_voter):
        return False
    pending = core.pool.get(body_id)
    if pending is None or body_id in core.pool.deferred:
        return False
    return core.pool.look_up_bank(pending.body) != UNKNOWN_BANK
