"""One network for the web3 tests, each of which pays its own customers."""

from collections.abc import Iterator

import pytest

from tallystick.testing import RunningNetwork
from tests.books.process import BooksProcess
from tests.networks import run_network


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """Four validators. bank-a starts with 10,000 USD."""
    with run_network(tmp_path_factory.mktemp("web3") / "network") as running:
        running.fund(running.account("bank-a"), "10000.00")
        yield running


@pytest.fixture(scope="session")
def books(network: RunningNetwork) -> Iterator[BooksProcess]:
    with BooksProcess(network) as process:
        yield process
