"""Fixtures for a network of real processes on loopback, shared by the tests of one module."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import LocalNetwork
from tests.virtual_clock import VirtualClock


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    """A running network of four validators and an observer."""
    folder: Path = tmp_path_factory.mktemp("e2e") / "network"
    local_network = LocalNetwork.init(folder)
    try:
        local_network.start_all()
        yield local_network
    finally:
        local_network.stop()


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VirtualClock]:
    """The clock of the module's networks, whose fixtures must request it."""
    with pytest.MonkeyPatch.context() as patch:
        yield VirtualClock(tmp_path_factory.mktemp("clock") / "offset", patch)
