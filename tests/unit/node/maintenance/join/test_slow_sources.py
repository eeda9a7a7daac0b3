"""Tests that a validator cannot hold up a join with responses that are valid but slow."""

import pytest
from msgspec.structs import replace

from tallystick.node.core.messages import (
    Outlines,
    OutlinesRequest,
    RetryLater,
    StateChunk,
    StateGone,
    StateRequest,
)
from tallystick.node.core.sync.block_outlines import build_outlines_response
from tallystick.node.maintenance.join import snapshot_download
from tests.unit.node.maintenance.join.joiners import (
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    run_join,
)
from tests.unit.node.maintenance.sample_ledgers import build_populated_cluster


@pytest.fixture(scope="module")
def network():
    return build_populated_cluster()


def count_requests(sources, peer, kind):
    return sum(node == peer and isinstance(request, kind) for node, request in sources.requests)


def test_time_spent_on_retry_later_responses_counts_towards_the_limit(network):
    def delay(request, response):
        sources.now_ms += 4_900
        return RetryLater(0)

    sources = FakeSnapshotSources(network, m1=delay)
    run_join(network, sources)
    assert count_requests(sources, 1, OutlinesRequest) == 4


def test_slow_validator_is_left_out_of_the_rotation(network, monkeypatch):
    monkeypatch.setattr("tallystick.node.core.sync.block_outlines.RANGE_BLOCKS_MAX", 1)

    def delay(request, response):
        sources.now_ms += 4_900
        return response

    sources = FakeSnapshotSources(network, m1=delay)
    run_join(network, sources)
    # One request in its first turn, and one when no other validator has more blocks.
    assert count_requests(sources, 1, OutlinesRequest) == 2 < network.get_replica(0).ledger.height


def test_validator_that_always_has_one_more_block_does_not_delay_the_state():
    network = build_populated_cluster()

    def serve_next_block(request, response):
        if not isinstance(response, Outlines) or response.blocks:
            return response
        assert count_requests(sources, 1, OutlinesRequest) < 30
        network.submit_one(0, network.pay())
        ledger = network.get_replica(1).ledger
        return build_outlines_response(ledger, request, 2**20)[0]

    for turn in range(3):
        sources = FakeSnapshotSources(network, m1=serve_next_block)
        store, _ = run_join(network, sources, turn)
        assert_matches_executed_ledger(network, store)


@pytest.mark.parametrize("ending", ["never", "state gone"])
def test_source_of_an_endless_state_gets_one_attempt(network, ending):
    def send_one_row(request, response):
        if not isinstance(request, StateRequest) or not request.number:
            return response
        sources.now_ms += 15_000
        if ending == "state gone" and request.number == 2:
            return StateGone(request.height)
        assert request.number <= snapshot_download.STATE_SECONDS_MAX / 15
        return StateChunk(request.height, request.number, None, ((b"rx", b""),), last=False)

    attempts = []
    for turn in range(3):
        sources = FakeSnapshotSources(network, m1=send_one_row)
        store, _ = run_join(network, sources, turn)
        assert_matches_executed_ledger(network, store)
        attempts.append(sources.requests.count((1, StateRequest(0, 0))))
    assert max(attempts) == 1


@pytest.mark.parametrize(("transactions", "attempts"), [(1_000, 2), (1_000_000, 1)])
def test_state_arrives_although_every_source_is_slow(network, monkeypatch, transactions, attempts):
    monkeypatch.setattr(snapshot_download.SnapshotBuilder, "transaction_count", transactions)

    def delay(request, response):
        if isinstance(response, StateChunk) and response.number == 1:
            sources.now_ms += 2_000 * int(snapshot_download.STATE_SECONDS_MAX)
            return replace(response, last=False)
        return replace(response, last=True) if request == last_request else response

    last_request = StateRequest(network.get_replica(0).ledger.height, 2)
    sources = FakeSnapshotSources(network, (0,), m0=delay)
    store, _ = run_join(network, sources)
    assert_matches_executed_ledger(network, store)
    assert sources.requests.count((0, StateRequest(0, 0))) == attempts
