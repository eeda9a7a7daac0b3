"""Builds checked transaction bodies for block proposals."""

from tallystick.node.core.events import CheckedBody
from tests.unit.node.core.replica_network import ReplicaNetwork

_CLUSTER_CACHE: list[ReplicaNetwork] = []


def make_checked_bodies(count: int) -> list[CheckedBody]:
    """Return `count` valid, verified payments."""
    if not _CLUSTER_CACHE:
        _CLUSTER_CACHE.append(ReplicaNetwork(running=()))
    cluster = _CLUSTER_CACHE[0]
    checked = [cluster.bodies.check(cluster.pay()) for _ in range(count)]
    assert all(isinstance(body, CheckedBody) for body in checked)
    return checked  # type: ignore[return-value]
