"""Fixtures that run real external servers, each in its own directory, for the duration of a test
module.

The servers are installed by the same code as `./scripts/services`, so only
`./scripts/test --services` and `--all` run these tests.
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
            item.add_marker(pytest.mark.skipif(True, reason="run by ./scripts/test --services"))


@pytest.fixture(scope="module")
def make_server_dir() -> Iterator[Callable[[str], ServerDirectory]]:
    """`kept(name)` returns an empty directory for a server. Servers started in it stop when the
    module ends.
    """
    folder = Path(mkdtemp(prefix="tallystick-services-"))
    folder.chmod(0o755)  # servers run as separate users
    directories: list[ServerDirectory] = []

    def create_directory(name: str) -> ServerDirectory:
        directories.append(ServerDirectory(folder / name))
        return directories[-1]

    yield create_directory
    for directory in reversed(directories):
        directory.stop()
    shutil.rmtree(folder, ignore_errors=True)
