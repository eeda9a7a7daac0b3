"""Tests for quorum reads and leadership transfer against a scripted core, including timeouts,
limits and error messages.
"""

import asyncio
from itertools import count

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import ClientGone, Event, HandOver, ReadAtQuorum
from tallystick.node.runtime import leadership
from tallystick.node.runtime.leadership import Leadership


class FakeCore:
    """A fake core that records events. It leads until a transfer is requested, if a successor
    exists.
    """

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.leads = True
        self.has_successor = True
        self.unavailable_reason: str | None = None
        self.leadership = Leadership(
            self.step, lambda: self.leads, count(1), lambda: self.unavailable_reason
        )

    def step(self, event: Event) -> None:
        self.events.append(event)
        if isinstance(event, HandOver) and self.has_successor:
            asyncio.get_running_loop().call_soon(setattr, self, "leads", False)


async def get_refusal_reason(call: object) -> RejectReason:
    with pytest.raises(Refused) as caught:
        await call  # type: ignore[misc]
    return caught.value.reason


async def test_quorum_read_completes_when_core_confirms() -> None:
    core = FakeCore()
    reader = asyncio.create_task(core.leadership.confirm_quorum_read())
    await asyncio.sleep(0)
    assert core.events == [ReadAtQuorum(1)]
    core.leadership.on_read_confirmed(2)  # the token of another reader that has disconnected
    assert not reader.done()
    core.leadership.on_read_confirmed(1)
    await reader
    assert core.events == [ReadAtQuorum(1)], "nobody is gone"


async def test_timed_out_read_is_refused_and_dropped() -> None:
    core = FakeCore()
    assert (
        await get_refusal_reason(core.leadership.confirm_quorum_read(0.01))
        is RejectReason.NOT_CONFIRMED
    )
    assert core.events == [ReadAtQuorum(1), ClientGone(1)]
    core.leadership.on_read_confirmed(1)


async def test_cancelled_read_is_dropped() -> None:
    core = FakeCore()
    reader = asyncio.create_task(core.leadership.confirm_quorum_read())
    await asyncio.sleep(0)
    reader.cancel()
    await asyncio.wait((reader,))
    assert core.events == [ReadAtQuorum(1), ClientGone(1)]


async def test_reads_are_limited_and_refused_on_halt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(leadership, "READS_MAX", 2)
    core = FakeCore()
    readers = [asyncio.create_task(core.leadership.confirm_quorum_read()) for _ in range(2)]
    await asyncio.sleep(0)
    assert (
        await get_refusal_reason(core.leadership.confirm_quorum_read()) is RejectReason.OVERLOADED
    )
    core.leadership.fail_all("the disk is full")
    assert [await get_refusal_reason(reader) for reader in readers] == [RejectReason.NOT_READY] * 2
    core.unavailable_reason = "halted"
    assert await get_refusal_reason(core.leadership.confirm_quorum_read()) is RejectReason.NOT_READY


async def test_leadership_transfer_reports_whether_successor_took_over() -> None:
    core = FakeCore()
    assert await core.leadership.hand_over(NodeId(2))
    assert core.events == [HandOver(NodeId(2))]
    assert await get_refusal_reason(core.leadership.hand_over(None)) is RejectReason.NOT_LEADER
    lone_core = FakeCore()
    lone_core.has_successor = False
    assert not await lone_core.leadership.hand_over(None, 0.02)


async def test_resigning_transfers_leadership_only_from_running_leader() -> None:
    core = FakeCore()
    await core.leadership.resign()
    assert core.events == [HandOver(None)]
    await core.leadership.resign()
    halted_core = FakeCore()
    halted_core.unavailable_reason = "halted"
    await halted_core.leadership.resign()
    assert (len(core.events), halted_core.events) == (1, [])
