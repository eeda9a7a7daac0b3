"""Fixtures that build the JavaScript verifier once per session. If it cannot be built, the tests
are skipped with the reason.
"""

import os
import shutil
from pathlib import Path

import pytest

import verifier
from tests.verifier.js_verifier import JsVerifier


def build_or_skip() -> tuple[Path, Path]:
    try:
        return verifier.build()
    except verifier.NotInstalled as error:
        pytest.skip(f"the verifier for browsers was not built: {error}")


@pytest.fixture(scope="session")
def page() -> Path:
    """Return the path of the single-file HTML verifier."""
    return build_or_skip()[0]


@pytest.fixture(scope="session")
def js_verifier() -> JsVerifier:
    """Return a client that runs the same modules under Node.js."""
    return JsVerifier(build_or_skip()[1])


@pytest.fixture(scope="session")
def chromium() -> str:
    """Return the path of the system's Chromium, so that Playwright does not download a browser.
    The headless shell needs half the CPU time of the full browser.
    """
    for name in ("chromium-headless-shell", "chromium", "chromium-browser"):
        if (executable := shutil.which(name)) is not None:
            return os.fspath(executable)
    pytest.skip("no chromium is installed (on Debian: apt-get install chromium-headless-shell)")
