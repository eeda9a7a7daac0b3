"""Tests for block batching: blocks are proposed immediately under light load or when full, and grow
larger under heavy load.
"""

from tallystick.consensus.block_batching import (
    GAP_MS_MAX,
    HEAVY_PER_S,
    LIGHT_PER_S,
    RATE_SPAN_MS,
    BlockBatcher,
)
from tests.unit.consensus.pbft.cluster import TIMING


def make_batching(pipeline: int = 2, block_max: int = 10) -> BlockBatcher:
    return BlockBatcher(block_max, pipeline, TIMING)


def make_loaded_batching(per_s: int) -> BlockBatcher:
    batching = make_batching(block_max=10_000)
    batching.record_load(0, 0, 10_000)
    batching.record_load(1, per_s, 11_000)
    return batching


def test_single_transaction_is_proposed_immediately() -> None:
    batching = make_batching()
    batching.last_proposal_ms = 500
    batching.record_load(1, 1, 510)
    assert batching.next_proposal_ms(0, 500) == 500


def test_empty_block_is_due_after_idle_time() -> None:
    assert make_batching().next_proposal_ms(0, 700) == 700 + TIMING.idle_block_ms


def test_light_load_does_not_wait_for_previous_block() -> None:
    batching = make_loaded_batching(LIGHT_PER_S)
    assert batching.next_proposal_ms(1, 11_000) == batching.last_proposal_ms
    assert batching.next_proposal_ms(batching.pipeline, 11_000) is None, (
        "but for room in the pipeline"
    )
    batching.pending_count = 0
    assert batching.next_proposal_ms(1, 11_000) is None, (
        "an empty block follows the last decision only"
    )


def test_partial_block_waits_for_previous_under_load() -> None:
    batching = make_loaded_batching(LIGHT_PER_S + 1)
    assert batching.next_proposal_ms(1, 11_000) is None
    assert batching.next_proposal_ms(0, 11_000) == batching.last_proposal_ms + batching.gap_ms


def test_full_block_is_proposed_until_pipeline_is_full() -> None:
    batching = make_loaded_batching(HEAVY_PER_S)
    batching.pending_count = batching.block_transactions_max
    assert batching.next_proposal_ms(1, 11_000) == 0
    assert batching.next_proposal_ms(2, 11_000) is None
    batching.pending_count -= 1
    assert batching.next_proposal_ms(1, 11_000) is None, "one less is not full"


def test_block_interval_grows_with_arrival_rate_up_to_limit() -> None:
    assert make_loaded_batching(LIGHT_PER_S).gap_ms == 0
    assert make_loaded_batching((LIGHT_PER_S + HEAVY_PER_S) // 2).gap_ms == GAP_MS_MAX // 2
    assert make_loaded_batching(HEAVY_PER_S).gap_ms == GAP_MS_MAX
    assert make_loaded_batching(100 * HEAVY_PER_S).gap_ms == GAP_MS_MAX


def test_arrival_rate_is_measured_again_after_each_interval() -> None:
    batching = make_loaded_batching(HEAVY_PER_S)
    batching.record_load(1, HEAVY_PER_S + 1, 11_000 + RATE_SPAN_MS - 1)
    assert batching.gap_ms == GAP_MS_MAX, "the span is not over"
    batching.record_load(1, HEAVY_PER_S + 1, 11_000 + RATE_SPAN_MS)
    assert batching.gap_ms == 0
