"""Tests that `Supervisor.run_task` runs a service's main task and shuts it down on a signal."""

import asyncio
import signal
from collections.abc import Iterator

import pytest

from tallystick.common.errors import OperationalError
from tallystick.server.process import supervisor
from tallystick.server.process.supervisor import Component, Supervisor


@pytest.fixture(autouse=True)
def _restore_sighup() -> Iterator[None]:
    previous_handler = signal.getsignal(signal.SIGHUP)
    yield
    signal.signal(signal.SIGHUP, previous_handler)


def make_supervisor(events: list[str]) -> Supervisor:
    async def start() -> None:
        events.append("start")

    async def stop() -> None:
        events.append("stop")

    return Supervisor([Component("database", start, stop)])


async def test_task_finishes_in_grace_period_despite_second_signal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    events: list[str] = []
    monkeypatch.setattr(supervisor, "notify_service_manager", events.append)
    monkeypatch.setattr(supervisor, "notify_ready", lambda: events.append("READY=1"))

    async def work(stop: asyncio.Event) -> None:
        signal.raise_signal(signal.SIGTERM)
        await stop.wait()
        assert signal.getsignal(signal.SIGTERM) != signal.SIG_DFL
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(0.01)
        events.append("finished")

    await make_supervisor(events).run_task(work, grace_s=60)
    assert events == ["start", "finished", "stop"]


async def test_cancelled_task_cleans_up_before_components_stop() -> None:
    events: list[str] = []

    async def work(_: asyncio.Event) -> None:
        signal.raise_signal(signal.SIGINT)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            events.append("saved")

    await make_supervisor(events).run_task(work)
    assert events == ["start", "saved", "stop"]


async def test_task_error_is_raised_after_components_stop() -> None:
    events: list[str] = []

    async def work(_: asyncio.Event) -> None:
        raise OperationalError("the disk is full")

    with pytest.raises(OperationalError, match="disk is full"):
        await make_supervisor(events).run_task(work, grace_s=60)
    assert events == ["start", "stop"]
