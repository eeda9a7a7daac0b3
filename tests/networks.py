"""Networks whose validators run in the test's process."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import structlog

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.local_network.network_runner import NetworkRunner, limit_logging_to_errors
from tallystick.node.core.status import NodeStatus
from tallystick.testing import RunningNetwork


class NetworkAtLevel(RunningNetwork):
    """A network that starts at a given protocol level, as those of earlier releases did."""

    def __init__(self, folder: Path, level: int, **options: Any) -> None:
        super().__init__(folder, **options)
        self._first_level = level

    def start(self) -> None:
        NetworkRunner.start(self)
        self.raise_level(self._first_level)


@contextmanager
def run_network(folder: Path, *, level: int = NEWEST, **options: Any) -> Iterator[RunningNetwork]:
    """Run a network at the newest protocol level. Pass `level` only to test history or an upgrade.

    `options` are those of `running_network`.
    """
    if not structlog.is_configured():
        limit_logging_to_errors()
    with closing(NetworkAtLevel(folder, level, **options)) as network:
        network.start()
        yield network


def read_status(network: RunningNetwork, name: str) -> NodeStatus:
    """Read a node's status on its own thread, where no step can change the node meanwhile."""

    async def read() -> NodeStatus:
        return network.node(name).driver.status()

    return network._run_coroutine(read())
