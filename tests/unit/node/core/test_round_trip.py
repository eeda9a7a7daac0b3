"""Tests the measurement of the time that a quorum needs to answer."""

from tallystick.node.core.effect_collector import Step
from tallystick.node.core.legacy_probes import unwrap_legacy_probe
from tallystick.node.core.messages import BODY_MESSAGE, Held, Probe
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


def connect_meter(*peers):
    meter = RoundTripMeter()
    meter.peers.set_members(range(4))
    for peer in peers:
        meter.peers.on_connected(peer, is_legacy=True)
    return meter


def test_one_validator_cannot_lengthen_the_result_while_another_ignores_probes():
    assert measure(connect_meter(1, 2, 3), 0, [(1, 10), (3, 50_000)]) == 10


def test_slow_validator_counts_if_the_quorum_needs_it():
    assert measure(connect_meter(1, 3), 0, [(1, 10), (3, 900)]) == 900
    assert measure(connect_meter(1, 2, 3), 0, [(1, 10), (3, 900), (2, 950)]) == 900


def test_validator_that_reconnects_may_have_been_downgraded():
    meter = connect_meter(1, 2, 3)
    measure(meter, 0, [(1, 10), (2, 10), (3, 10)])
    meter.on_peer_connected(2)
    assert measure(meter, 1_000, [(1, 10), (3, 50_000)]) == 10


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


def test_only_a_legacy_peer_is_probed_in_the_form_of_its_release():
    meter, step = connect_meter(1), Step()
    meter.peers.on_connected(2)
    meter.send_probe(7, step)
    legacy, current = [BODY_MESSAGE.decode(sent.frame[1:]) for sent in step.after]
    assert legacy == Held(b"tallystick/round-trip/1?" + (7).to_bytes(8, "big"), bytes(64))
    assert current == unwrap_legacy_probe(legacy) == Probe(7, is_reply=False)
    assert isinstance(unwrap_legacy_probe(Held(bytes(32), bytes(64))), Held)
