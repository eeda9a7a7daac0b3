"""Shared fixtures for wallet tests: a clock that ignores machine pauses, a CLI desk, and SIGINT
handling.
"""

import signal
from collections.abc import Iterator
from contextlib import nullcontext
from inspect import iscoroutinefunction
from pathlib import Path

import pytest

from tests.pauses import without_pauses
from tests.unit.wallet.desk import Desk

WITH_SERVERS = {"desk", "world", "stage"}
"""Fixtures that run fake nodes or a books service in this process. Async tests also start
servers.
"""


@pytest.fixture(autouse=True)
def pauses_do_not_count(request: pytest.FixtureRequest) -> Iterator[None]:
    """Ignore machine pauses, which a wallet with a 0.2 s timeout would mistake for an unresponsive
    node.
    """
    asks = iscoroutinefunction(request.function) or not WITH_SERVERS.isdisjoint(
        request.fixturenames
    )
    with without_pauses() if asks else nullcontext():
        yield


@pytest.fixture
def desk(tmp_path: Path) -> Iterator[Desk]:
    made = Desk(tmp_path)
    yield made
    made.close()


@pytest.fixture
def ctrl_c_is_heard() -> Iterator[None]:
    """Restore the default SIGINT handler. The tests may run as a background job, which ignores
    SIGINT.
    """
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)
