"""A failed test's logs outlive the temporary folders of its fixtures."""

import os
import subprocess
import sys

from recorded_costs import ROOT
from tests.failure_logs import FILE_BYTES_MAX

CONFTEST = """
from tests.failure_logs import FailureLogs

def pytest_configure(config):
    config.pluginmanager.register(FailureLogs(config.rootpath / "kept"))
"""
TESTS = """
import pytest
from tests.failure_logs import FILE_BYTES_MAX, MemoryLogger

@pytest.fixture(scope="session")
def network(tmp_path_factory):
    folder = tmp_path_factory.mktemp("network")
    (folder / "node.log").write_text("x" * FILE_BYTES_MAX + "end")
    (folder / "000003.log").touch()

@pytest.fixture(scope="module")
def broken(tmp_path_factory):
    (tmp_path_factory.mktemp("broken") / "books.log").touch()
    raise OSError

def test_passes(network, tmp_path):
    (tmp_path / "unrelated.log").touch()

def test_fails(network, tmp_path):
    (tmp_path / "gateway.log").touch()
    MemoryLogger().error("halted")
    assert False

def test_cannot_start(broken):
    pass
"""


def test_logs_of_every_scope_are_kept_only_for_failures(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_a.py").write_text(TESTS)
    variables = {"PYTHONPATH": f"{ROOT}:{ROOT}/scripts", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "--basetemp=temporary"]
    subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=False)

    kept = {
        folder.name: {path.name: path.read_text() for path in folder.rglob("*.log")}
        for folder in (tmp_path / "kept").iterdir()
    }
    shared = {"node.log": "x" * (FILE_BYTES_MAX - 3) + "end", "in-process.log": "halted"}
    assert kept == {
        "test_a.py-test_fails": {**shared, "gateway.log": ""},
        "test_a.py-test_cannot_start": {**shared, "books.log": ""},
    }
