"""The confidential network that the tests of feeds and of signed reads share."""

from collections.abc import Iterator

import pytest

from tallystick.network.wire.genesis import Parameters
from tallystick.testing import RunningNetwork
from tests.networks import run_network


@pytest.fixture(scope="package")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """Four operators, and dollars at bank-a. Leave every node running, and no books service."""
    folder = tmp_path_factory.mktemp("operators") / "net"
    with run_network(folder, parameters=Parameters(window_ms=1_000), operators=4) as network:
        network.fund(network.account("bank-a"), "1000.00")
        yield network
