"""Fixtures that build the JavaScript verifier once per session. If it cannot be built, the tests
are skipped with the reason.
"""

import os
import shutil
from pathlib import Path

import pytest

import verifier
from tests.verifier.other import Other


def built() -> tuple[Path, Path]:
    try:
        return verifier.build()
    except verifier.NotInstalled as why:
        pytest.skip(f"the verifier for browsers was not built: {why}")


@pytest.fixture(scope="session")
def page() -> Path:
    """Return the path of the single-file HTML verifier."""
    return built()[0]


@pytest.fixture(scope="session")
def other() -> Other:
    """Return a client that runs the same modules under Node.js."""
    return Other(built()[1])


@pytest.fixture(scope="session")
def chromium() -> str:
    """Return the path of the system's Chromium, so that Playwright does not download a browser."""
    for name in ("chromium", "chromium-browser"):
        if (found := shutil.which(name)) is not None:
            return os.fspath(found)
    pytest.skip("no chromium is installed (on Debian: apt-get install chromium)")
