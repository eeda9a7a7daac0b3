"""Fixtures for a network of real processes on loopback, shared by the tests of one module."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from localnet.network import LocalNetwork
from tests.virtual_clock import VirtualClock


@pytest.fixture(scope="module", autouse=True)
def restore_environment() -> Iterator[None]:
    """Remove the variables that libraries such as Ray set. In a changed environment, later commands
    would bypass the fork server, and with it the virtual clock.
    """
    with mock.patch.dict(os.environ):
        yield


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
