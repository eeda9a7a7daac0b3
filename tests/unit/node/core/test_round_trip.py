"""Tests the measurement of the time that a quorum needs to answer."""

from tallystick.node.core.effect_collector import Step
from tallystick.node.core.messages import BODY_MESSAGE, Probe
from tallystick.node.core.round_trip import (
    ROUND_TRIP_MS_MAX,
    ROUND_TRIPS_PER_BLOCK,
    TERM_SAMPLE_COUNT,
    TIMEOUT_SAMPLE_COUNT,
    RoundTripMeter,
)

QUORUM = 3


def measure(meter, now_ms, replies):
    """Send a probe, and deliver a reply for each (peer, delay)."""
    meter.send_probe(now_ms, Step())
    for peer, delay_ms in replies:
        meter.on_probe(peer, Probe(now_ms, is_reply=True), QUORUM, now_ms + delay_ms, Step())
    return meter.block_time_ms // ROUND_TRIPS_PER_BLOCK


def test_one_validator_can_neither_lengthen_the_result_nor_decide_it():
    assert measure(RoundTripMeter(), 0, [(1, 10), (2, 20), (3, 9_000)]) == 20
    assert measure(RoundTripMeter(), 0, [(3, 1), (3, 2), (1, 500)]) == 500
    assert measure(RoundTripMeter(), 0, [(3, 9_000), (3, 9_001)]) == 0


def test_long_result_ends_after_quick_ones_or_with_age():
    meter, slow, quick = RoundTripMeter(), [(1, 800), (2, 800)], [(1, 5), (2, 5)]
    measure(meter, 0, slow)
    results = [
        measure(meter, 1_000 * (1 + number), quick) for number in range(TIMEOUT_SAMPLE_COUNT)
    ]
    assert results == [800] * (TIMEOUT_SAMPLE_COUNT - 1) + [5]
    assert measure(meter, 10_000, slow) == 800
    assert measure(meter, 11_000 + ROUND_TRIP_MS_MAX, []) == 0


def test_replies_are_limited_per_peer():
    meter, step, probe = RoundTripMeter(), Step(), Probe(0, is_reply=False)
    for peer in (1, 1, 1, 2):
        meter.on_probe(peer, probe, QUORUM, 0, step)
    assert [reply.to for reply in step.after] == [1, 2]


def test_terms_grow_only_while_every_recent_round_trip_is_long():
    meter, results = RoundTripMeter(), []
    for number, delay_ms in enumerate([800] * TERM_SAMPLE_COUNT + [5, 800]):
        measure(meter, 1_000 * number, [(1, delay_ms), (2, delay_ms)])
        results.append(meter.shortest_ms)
    assert results == [0] * (TERM_SAMPLE_COUNT - 1) + [800, 5, 5]


def test_every_connected_validator_is_probed():
    meter, step = RoundTripMeter(), Step()
    meter.peers.set_members(range(4))
    for peer in (1, 2, 1_000):
        meter.peers.on_connected(peer)
    meter.send_probe(7, step)
    sent = [(each.to, BODY_MESSAGE.decode(each.frame[1:])) for each in step.after]
    assert sent == [(1, Probe(7, is_reply=False)), (2, Probe(7, is_reply=False))]
