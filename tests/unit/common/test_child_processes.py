"""Child processes never import files from the folder in which their parent was started."""

import os
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from types import SimpleNamespace

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.common.child_processes import spawn_context, tallystick_command
from tallystick.deploy.founding import node_process


@pytest.fixture
def marker(tmp_path, monkeypatch):
    """Enter a folder with modules named like libraries. Return the file that they create."""
    for module in ("pickle", "typer"):
        (tmp_path / f"{module}.py").write_text("open('executed', 'w').close()\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)
    return tmp_path / "executed"


def test_tallystick_command_ignores_current_folder(marker):
    subprocess.run(tallystick_command("--version"), capture_output=True, check=True)
    assert not marker.exists()


def test_launched_node_ignores_its_folder(marker, monkeypatch):
    monkeypatch.setattr(node_process, "load_config", lambda _: SimpleNamespace(role="member"))
    monkeypatch.setenv("PYTHONSAFEPATH", "")  # a changed environment bypasses the fork server
    node = node_process.start_node(marker.with_name("missing.toml"), from_snapshot=False)
    node.process.wait(TIMEOUT_S)
    assert not marker.exists()
    assert "missing.toml" in node.log.read_text()


def test_spawned_worker_ignores_current_folder(marker):
    with ProcessPoolExecutor(1, spawn_context()) as pool:
        assert pool.submit(abs, -3).result() == 3
    assert not marker.exists()
    assert "PYTHONSAFEPATH" not in os.environ


FORKS = """
import os, signal, sys
from tallystick.common.child_processes import succeeds_in_fork

for function in (lambda: __import__("wave"), lambda: 1 / 0, sys.exit):
    print(succeeds_in_fork(function), flush=True)
print("wave" in sys.modules)
os.register_at_fork(after_in_parent=lambda: os.kill(os.getpid(), signal.SIGINT))
signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    succeeds_in_fork(dict)
except KeyboardInterrupt:
    print("interrupted")
"""


def test_fork_reports_failure_keeps_its_imports_and_loses_no_interrupt():
    result = subprocess.run(
        [sys.executable, "-c", FORKS], capture_output=True, text=True, check=True
    )
    assert result.stdout.split() == ["True", "False", "False", "False", "interrupted"]
    assert not result.stderr
