"""Starts one sandbox for all tests of this folder.

TALLYSTICK_TEST_SANDBOX names the folder of a stopped sandbox. The tests then use a copy of it.
"""

import os
import shutil
import sys
from pathlib import Path

import pytest

from localnet.network import find_free_ports
from localnet.waiting import TIMEOUT_S
from tallystick.deploy.sandbox.layout import PORT_COUNT, Sandbox
from tests.forked_shell import serve_shell_commands
from tests.sandbox.sandbox_process import SandboxProcess


@pytest.fixture(scope="session")
def shell_path(tmp_path_factory):
    """The search path of a user who has activated the virtual environment."""
    folder = tmp_path_factory.mktemp("bin")
    with serve_shell_commands(folder):
        yield os.pathsep.join(map(str, (folder, Path(sys.executable).parent, os.environ["PATH"])))


@pytest.fixture(scope="module", autouse=True)
def activate_environment(shell_path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", shell_path)
        yield


@pytest.fixture(scope="session")
def sandbox_process(tmp_path_factory):
    process = SandboxProcess(tmp_path_factory.mktemp("home"))
    try:
        if template := os.environ.get("TALLYSTICK_TEST_SANDBOX"):
            shutil.copytree(template, process.home / "sandbox")
            process.start()
        else:
            process.start(f"--base-port={find_free_ports(PORT_COUNT)}")
        yield process
    finally:
        process.stop()


@pytest.fixture(scope="session")
def initial_outbox(sandbox_process):
    return Sandbox.load(sandbox_process.home / "sandbox").own.connect_hub().fetch()


@pytest.fixture(scope="session")
def sandbox(sandbox_process, initial_outbox):
    """The running sandbox. Earlier tests may have left messages in its outbox."""
    return Sandbox.load(sandbox_process.home / "sandbox")


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.timeout(8 * TIMEOUT_S))  # any test may found the sandbox
