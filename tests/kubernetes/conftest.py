"""These tests install third-party programs, so only `--services` and `--all` run them."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.deployment.container_engine import Engine, open_engine
from tests.services.conftest import make_server_dir  # noqa: F401  # a fixture


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if Path(__file__).parent in item.path.parents and "TALLYSTICK_SERVICES" not in os.environ:
            item.add_marker(pytest.mark.skipif(True, reason="run by ./scripts/test --services"))


@pytest.fixture(scope="session")
def engine() -> Iterator[Engine]:
    """An engine that has the image of this checkout."""
    with open_engine() as opened_engine:
        yield opened_engine
