"""Tests that a node logs each stall once, with the validators it is waiting on, and logs once more
when progress resumes.
"""

import structlog

from tallystick.node.api.schemas import AwaitedMember, WhyStalledResponse
from tallystick.node.api.stall_log import StallLog


def make_report(ms: int, *members: int) -> WhyStalledResponse:
    awaited = [
        AwaitedMember(id=member_id, name=f"bank-{member_id}", up=False, down_since_ms=1)
        for member_id in members
    ]
    return WhyStalledResponse.model_construct(
        stalled=ms >= 1_000,
        waited_ms=ms,
        phase="commit votes",
        awaited=awaited,
        sentence=f"For {ms} ms height 8 waits",
        last_final_height=7,
    )


def test_each_stall_is_logged_once() -> None:
    reports = [
        make_report(0),
        make_report(2_000, 3),  # a leader change in progress
        make_report(6_000, 3),
        make_report(11_000, 3),
        make_report(16_000, 2, 3),
        make_report(0),
        make_report(0),
    ]
    log = StallLog(iter(reports).__next__)
    with structlog.testing.capture_logs() as lines:
        for _ in reports:
            log.log_changes()
    assert [(line["event"], line.get("awaited")) for line in lines] == [
        ("stalled", ["bank-3"]),
        ("stalled", ["bank-2", "bank-3"]),
        ("goes on", None),
    ]
    assert lines[0]["why"] == "For 6000 ms height 8 waits"
