"""Regression tests that an idle node does not busy-loop."""

from collections.abc import Callable

import pytest

from tallystick.network.wire.ids import Link, NodeId
from tallystick.node.core.effects import Effects
from tallystick.node.core.events import Event, PeerUp, Tick
from tests.unit.node.core.lab import Lab

OBSERVER = NodeId(77)


def counted(lab: Lab, node: int, monkeypatch: pytest.MonkeyPatch) -> list[Event]:
    """Return a list that collects every event that `node` handles from now on."""
    heard: list[Event] = []
    handle: Callable[[Event, int], Effects] = lab.core(node).handle

    def listen(event: Event, now_ms: int) -> Effects:
        heard.append(event)
        return handle(event, now_ms)

    monkeypatch.setattr(lab.core(node), "handle", listen)
    return heard


def test_with_only_an_observer_connected_nobody_is_asked_without_rest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Blocks cannot be requested from an observer, so a missing block must not wake the node."""
    lab = Lab()
    lab.answer(0, lab.issue())
    for node in (0, 2, 3):
        lab.crash(node)
    lab.settle()
    lab.core(1).judging.wanted_blocks[Link(b"\x01" * 32)] = lab.now_ms
    heard = counted(lab, 1, monkeypatch)
    lab.hear(1, PeerUp(OBSERVER))
    lab.pass_time(1_000)
    assert sum(isinstance(event, Tick) for event in heard) < 50
