"""Shared fixtures for wallet tests: a clock that ignores machine pauses, a CLI harness, and SIGINT
handling.
"""

import signal
from collections.abc import Iterator
from contextlib import nullcontext
from inspect import iscoroutinefunction
from pathlib import Path

import pytest

from tests.pauses import ignore_process_pauses
from tests.unit.wallet.cli_harness import CliHarness

SERVER_FIXTURES = {"wallet_cli", "fake_cluster", "cluster", "harness"}
"""Fixtures that run fake nodes or a books service in this process. Async tests also start
servers.
"""


@pytest.fixture(autouse=True)
def ignore_machine_pauses(request: pytest.FixtureRequest) -> Iterator[None]:
    """Ignore machine pauses, which a wallet with a 0.2 s timeout would mistake for an unresponsive
    node.
    """
    uses_servers = iscoroutinefunction(request.function) or not SERVER_FIXTURES.isdisjoint(
        request.fixturenames
    )
    with ignore_process_pauses() if uses_servers else nullcontext():
        yield


@pytest.fixture
def wallet_cli(tmp_path: Path) -> Iterator[CliHarness]:
    harness = CliHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def ctrl_c_is_heard() -> Iterator[None]:
    """Restore the default SIGINT handler. The tests may run as a background job, which ignores
    SIGINT.
    """
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)
