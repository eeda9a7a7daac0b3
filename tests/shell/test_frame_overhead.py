"""A peer's useless frames get a fixed share of the event loop, and its useful ones never wait."""

import asyncio

import pytest

from tallystick.network.peer_rate_limits import OVERHEAD_MS, PeerBudget
from tallystick.network.transport.connection import PeerConnection
from tallystick.network.wire.frames import Channel, pack, pack_frames
from tallystick.node.core.effects import CheckBodies, DiskBatch, Effects, SendNow
from tallystick.node.core.events import PeerFrame
from tests.shell.fakes import A, DriverHarness
from tests.shell.virtual_time import run_until_complete

NEW_TRANSACTION = Effects(immediate=(CheckBodies(1, (bytes(300),), (b"x",)),))


def measure_pause_ms(tmp_path, effects, frame_count, cost_ms, size=300):
    """Deliver frames that each take `cost_ms`, and return for how long the reader paused."""
    costs_ms = []

    def handle_event(event, _now_ms):
        if not isinstance(event, PeerFrame):
            return Effects()
        costs_ms.append(cost_ms)
        return effects

    def read_clock_ms():
        return round(1_000 * asyncio.get_running_loop().time()) + sum(costs_ms)

    async def deliver_frames():
        await harness.driver.start()
        started_ms = read_clock_ms()
        connection = PeerConnection(None, A, harness.driver, PeerBudget(started_ms), read_clock_ms)
        for _ in range(frame_count):
            await connection._deliver_frames(pack_frames([pack(Channel.BODIES, bytes(size))]))
        assert len(costs_ms) == frame_count
        pause_ms = read_clock_ms() - started_ms - sum(costs_ms)
        await harness.driver.stop()
        return pause_ms

    harness = DriverHarness(tmp_path, handle_event)
    return run_until_complete(deliver_frames(), harness.loop)


@pytest.mark.parametrize("effects", [Effects(), Effects(immediate=(SendNow(A, b"reply"),))])
def test_ignored_frames_and_requests_get_a_fixed_share(tmp_path, effects):
    elapsed_ms = 2_000 + measure_pause_ms(tmp_path, effects, frame_count=100, cost_ms=20)
    allowance_ms = OVERHEAD_MS.burst + OVERHEAD_MS.per_second * elapsed_ms / 1_000
    assert allowance_ms == pytest.approx(2_000, rel=0.01)


@pytest.mark.parametrize("effects", [Effects(DiskBatch(1, {b"k": b"v"})), NEW_TRANSACTION])
def test_blocks_and_new_transactions_are_not_charged(tmp_path, effects):
    assert measure_pause_ms(tmp_path, effects, frame_count=30, cost_ms=50) == 0


@pytest.mark.parametrize("effects", [Effects(DiskBatch(1, {b"k": b"v"})), NEW_TRANSACTION])
def test_junk_around_a_new_transaction_is_charged(tmp_path, effects):
    assert measure_pause_ms(tmp_path, effects, frame_count=100, cost_ms=20, size=100_000) > 7_500


def test_suspension_of_the_process_does_not_delay_the_peer(tmp_path):
    assert measure_pause_ms(tmp_path, Effects(), frame_count=1, cost_ms=60_000) == 0
