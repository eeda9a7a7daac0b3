"""Networks whose validators run in the test's process."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.core.status import NodeStatus
from tallystick.testing import RunningNetwork, running_network


@contextmanager
def run_network(folder: Path, *, level: int = NEWEST, **options: Any) -> Iterator[RunningNetwork]:
    """Run a network at the newest protocol level. Pass `level` only to test an older one.

    `options` are those of `running_network`, whose released default is level 1.
    """
    with running_network(folder, **options) as network:
        network.raise_level(level)
        yield network


def read_status(network: RunningNetwork, name: str) -> NodeStatus:
    """Read a node's status on its own thread, where no step can change the node meanwhile."""

    async def read() -> NodeStatus:
        return network.node(name).driver.status()

    return network._run_coroutine(read())
