"""Counts each leader's terms, complaints and transactions.

Under overload, all leaders look alike. A faulty one orders fewer transactions per term.
"""

from prometheus_client import CollectorRegistry, Counter

from tallystick.consensus.pbft.complaints import Cause
from tallystick.node.core.effects import TraceEvent


class LeaderMetrics:
    def __init__(self, registry: CollectorRegistry) -> None:
        self._last_proposer: object = None
        self._terms = Counter(
            "tallystick_leader_terms",
            "PBFT leader changes, by the id of the validator whose term began.",
            ["leader"],
            registry=registry,
        )
        self._complaints = Counter(
            "tallystick_leader_complaints",
            "PBFT terms that this validator asked to end, by leader and cause.",
            ["leader", "cause"],
            registry=registry,
        )
        self._transactions = Counter(
            "tallystick_leader_transactions",
            "Transactions in certified blocks, by the leader that built the block.",
            ["leader"],
            registry=registry,
        )

    def on_trace(self, event: TraceEvent) -> None:
        match event.name, event.facts:
            case "block-final", {"proposer": leader, "transactions": int(count)}:
                if leader != self._last_proposer:
                    self._last_proposer = leader
                    self._create_series(leader)
                self._transactions.labels(leader).inc(count)
            case "leader-term", {"leader": leader}:
                self._terms.labels(leader).inc()
            case "complaint", {"leader": leader, "cause": cause}:
                self._complaints.labels(leader, cause).inc()

    def _create_series(self, leader: object) -> None:
        """Export a leader's counters from zero, because `rate` ignores a series' first value."""
        self._terms.labels(leader)
        for cause in Cause:
            self._complaints.labels(leader, cause.value)
