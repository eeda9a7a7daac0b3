"""Fixtures for a network of real processes on loopback, shared by the tests of one module."""

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.network import FIRST_PORT, LocalNetwork

if worker := os.environ.get("PYTEST_XDIST_WORKER", ""):  # separate port range per worker
    os.environ[FIRST_PORT] = str(7_600 + 4_000 * int(worker.removeprefix("gw")))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the modules with the longest timeouts first, so that no worker is left with a slow one at
    the end.
    """
    e2e_folder, timeouts_s = Path(__file__).parent, Counter[Path]()
    for item in items:
        if item.path.parent == e2e_folder and (mark := item.get_closest_marker("timeout")):
            timeouts_s[item.path] = max(timeouts_s[item.path], mark.args[0])
    items.sort(key=lambda item: -timeouts_s[item.path])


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
