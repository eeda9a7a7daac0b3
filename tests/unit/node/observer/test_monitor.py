"""Tests that an observer reports its lag and its findings."""

import asyncio
from dataclasses import dataclass, replace
from typing import Any

import pytest
from structlog.testing import capture_logs

from tallystick.common.errors import InvariantError
from tallystick.node.observer.http_app import make_observer_app
from tallystick.node.observer.monitor import Observer
from tests.security.api_harness import NodeApiHarness


@dataclass(frozen=True)
class FakeFollowerStatus:
    height: int = 7
    block_time_ms: int = 10_000
    blocks_executed: int = 7
    halted: str | None = None


def test_lag_is_age_of_newest_executed_block() -> None:
    status = FakeFollowerStatus()
    findings = Observer(lambda: status, lambda: 10_250, 1_000).findings()
    assert (findings.lag_ms, findings.blocks_executed, findings.divergence) == (250, 7, None)
    assert Observer(lambda: status, lambda: 9_000, 1_000).findings().lag_ms == 0


def test_long_lag_and_recovery_are_each_logged_once() -> None:
    clock = [10_000]
    observer = Observer(FakeFollowerStatus, lambda: clock[0], 1_000)
    with capture_logs() as lines:
        for now_ms in (11_000, 11_001, 12_000, 11_000, 10_500):
            clock[0] = now_ms
            observer.check_lag()
    assert [line["event"] for line in lines] == ["lagging", "level again"]


@pytest.mark.control(
    "PCI 11.5.2",
    "a regulator's node reports when its own execution differs from what the banks signed",
)
async def test_disk_failure_is_fatal_but_divergence_is_not() -> None:
    status_holder = [FakeFollowerStatus()]
    observer = Observer(lambda: status_holder[0], lambda: 0, 1_000)

    async def wait_for_halt() -> str:
        return "operational error: fsync"

    assert await observer.wait_for_fatal_halt(wait_for_halt) == "operational error: fsync"
    status_holder[0] = replace(
        status_holder[0], halted="our execution differs from what a quorum certified height=8"
    )
    with capture_logs() as lines, pytest.raises(TimeoutError):
        async with asyncio.timeout(0.05):
            await observer.wait_for_fatal_halt(wait_for_halt)
    assert lines[0]["event"] == "divergence"
    assert observer.findings().divergence == status_holder[0].halted


def test_observer_app_refuses_transaction_submitter(tmp_path: Any) -> None:
    with pytest.raises(InvariantError, match="transaction submitter"):
        make_observer_app(NodeApiHarness(tmp_path).parts)
