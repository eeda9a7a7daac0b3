"""Both forms of `wait_until`, in virtual time."""

from types import SimpleNamespace

import pytest

from localnet import waiting
from localnet.waiting import INTERVAL_S_MAX, TIMEOUT_S, WaitTimeout, wait_until, wait_until_async
from tests.shell.virtual_time import VirtualLoop, run_until_complete


@pytest.fixture(params=["sync", "async"])
def waiter(request, monkeypatch):
    """One form as a blocking function `wait`, and its `clock`."""
    if request.param == "sync":
        pauses_s = []
        virtual_time = SimpleNamespace(monotonic=lambda: sum(pauses_s), sleep=pauses_s.append)
        monkeypatch.setattr(waiting, "time", virtual_time)
        return SimpleNamespace(wait=wait_until, clock=virtual_time.monotonic)
    loop = VirtualLoop()

    def run_wait(*args, **options):
        return run_until_complete(wait_until_async(*args, **options), loop)

    return SimpleNamespace(wait=run_wait, clock=loop.time)


def refuse_connection():
    raise ConnectionRefusedError


def test_first_true_value_is_returned_promptly(waiter):
    assert waiter.wait(lambda: waiter.clock() >= 1 and "found") == "found"
    assert waiter.clock() < 1.1


def test_timeout_reports_the_problem_and_the_last_error(waiter):
    with pytest.raises(WaitTimeout, match=r"the node is down.*ConnectionRefusedError"):
        waiter.wait(refuse_connection, lambda: "the node is down", ignoring=OSError)
    assert TIMEOUT_S <= waiter.clock() <= TIMEOUT_S + INTERVAL_S_MAX


def test_other_errors_end_the_wait(waiter):
    with pytest.raises(ConnectionRefusedError):
        waiter.wait(refuse_connection, ignoring=KeyError)


def test_fixed_interval_spaces_the_calls(waiter):
    assert waiter.wait(waiter.clock, interval_s=3) == 3


def test_coroutine_never_counts_as_a_true_value():
    values = iter([None, "found"])

    async def find():
        return next(values)

    with pytest.raises(TypeError, match="wait_until_async"):
        wait_until(find)
    assert run_until_complete(wait_until_async(find), VirtualLoop()) == "found"
