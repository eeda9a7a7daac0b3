"""Tests that a node logs each stall once, with the validators it is waiting on, and logs once more
when progress resumes.
"""

import structlog

from tallystick.node.api.schemas import AwaitedMember, WhyStalledResponse
from tallystick.node.api.stall_log import StallLog


def waiting(ms: int, *members: int) -> WhyStalledResponse:
    awaited = [
        AwaitedMember(id=each, name=f"bank-{each}", up=False, down_since_ms=1) for each in members
    ]
    return WhyStalledResponse.model_construct(
        stalled=ms >= 1_000,
        waited_ms=ms,
        phase="commit votes",
        awaited=awaited,
        sentence=f"For {ms} ms height 8 waits",
        last_final_height=7,
    )


def test_each_thing_that_a_node_waits_for_is_told_once() -> None:
    seen = [
        waiting(0),
        waiting(2_000, 3),  # a leader change in progress
        waiting(6_000, 3),
        waiting(11_000, 3),
        waiting(16_000, 2, 3),
        waiting(0),
        waiting(0),
    ]
    log = StallLog(iter(seen).__next__)
    with structlog.testing.capture_logs() as lines:
        for _ in seen:
            log.look()
    assert [(line["event"], line.get("awaited")) for line in lines] == [
        ("stalled", ["bank-3"]),
        ("stalled", ["bank-2", "bank-3"]),
        ("goes on", None),
    ]
    assert lines[0]["why"] == "For 6000 ms height 8 waits"
