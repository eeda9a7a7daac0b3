"""Regression tests that an idle node does not busy-loop."""

from collections.abc import Callable

import pytest

from tallystick.network.wire.ids import Link, NodeId
from tallystick.node.core.effects import Effects
from tallystick.node.core.events import Event, PeerUp, Tick
from tests.unit.node.core.replica_network import ReplicaNetwork

OBSERVER = NodeId(77)


def record_events(
    replicas: ReplicaNetwork, node: int, monkeypatch: pytest.MonkeyPatch
) -> list[Event]:
    """Return a list that collects every event that `node` handles from now on."""
    events: list[Event] = []
    handle: Callable[[Event, int], Effects] = replicas.get_replica(node).handle

    def handle_and_record(event: Event, now_ms: int) -> Effects:
        events.append(event)
        return handle(event, now_ms)

    monkeypatch.setattr(replicas.get_replica(node), "handle", handle_and_record)
    return events


def test_node_with_only_observer_peer_does_not_busy_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Blocks cannot be requested from an observer, so a missing block must not wake the node."""
    replicas = ReplicaNetwork()
    replicas.submit_one(0, replicas.issue())
    for node in (0, 2, 3):
        replicas.crash(node)
    replicas.run_until_idle()
    replicas.get_replica(1).proposal_validator.missing_blocks[Link(b"\x01" * 32)] = replicas.now_ms
    events = record_events(replicas, 1, monkeypatch)
    replicas.deliver_event(1, PeerUp(OBSERVER))
    replicas.advance_time(1_000)
    assert sum(isinstance(event, Tick) for event in events) < 50
