"""A service sends keep-alive messages while it reacts or works, and none while it hangs."""

import asyncio
import threading
from itertools import cycle

import pytest

from localnet.waiting import wait_until, wait_until_async
from tallystick.server.process import watchdog


@pytest.fixture
def messages(monkeypatch):
    states = []
    monkeypatch.setattr(watchdog, "notify_service_manager", states.append)
    monkeypatch.setattr(watchdog, "STEP_S", 0)
    return states


@pytest.mark.parametrize("timeout", ["", "0"])
def test_watchdog_is_off_without_a_timeout(messages, monkeypatch, timeout):
    monkeypatch.setenv(watchdog.TIMEOUT_VARIABLE, timeout)
    watchdog.notify_ready()
    assert messages == ["READY=1"]


def test_only_a_reacting_loop_keeps_an_idle_service_alive(messages, monkeypatch):
    monkeypatch.setenv(watchdog.TIMEOUT_VARIABLE, "90")
    has_given_up = threading.Event()
    monkeypatch.setattr(watchdog, "keep_alive_while_busy", lambda _: has_given_up.set())

    async def hang_and_recover():
        watchdog.notify_ready()
        has_given_up.wait()
        assert messages == ["READY=1", "WATCHDOG_USEC=90000000"]
        await wait_until_async(lambda: messages.count("WATCHDOG=1") >= 2)

    asyncio.run(hang_and_recover())
    wait_until(lambda: all(thread.name != "watchdog" for thread in threading.enumerate()))


@pytest.mark.parametrize(
    ("busy_steps", "count"),
    [([False], 0), ([True], watchdog.BUSY_STEPS_MAX), ([True, False], watchdog.IDLE_STEPS_MAX)],
)
def test_silent_service_is_kept_alive_for_a_limited_time(messages, monkeypatch, busy_steps, count):
    steps = cycle(busy_steps)
    monkeypatch.setattr(watchdog, "is_busy", lambda *_, **__: next(steps))
    watchdog.keep_alive_while_busy(threading.Event())
    assert messages == ["WATCHDOG=1"] * count
