"""Real servers beside the network: each test module has those that it names started in a folder of their own, and ended with it.

They are installed by the same functions as `./scripts/services` uses, so only `./scripts/test --services` and `--all` run these tests.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from servers.server_folder import ServerDirectory


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if "TALLYSTICK_SERVICES" in os.environ:
        return
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents:
            item.add_marker(pytest.mark.skip(reason="run by ./scripts/test --services"))


@pytest.fixture(scope="module")
def kept() -> Iterator[Callable[[str], ServerDirectory]]:
    """`kept(name)` is an empty folder for a server; what was started in it ends with the module."""
    folder = Path(mkdtemp(prefix="tallystick-services-"))
    folder.chmod(0o755)  # servers run as users of their own
    made: list[ServerDirectory] = []

    def new(name: str) -> ServerDirectory:
        made.append(ServerDirectory(folder / name))
        return made[-1]

    yield new
    for each in reversed(made):
        each.stop()
    shutil.rmtree(folder, ignore_errors=True)
