"""Tests that an installation reports its version, and that a wallet-only installation reports what
it lacks to run a node.
"""

import signal
import subprocess
import sys
from importlib.metadata import metadata
from pathlib import Path

import tallystick
from tallystick.common.clock import unix_ms
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network

WITHOUT_PLYVEL = """
import sys
sys.modules["plyvel"] = None
from tallystick.__main__ import main
main()
"""


def run_without_plyvel(*args: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", WITHOUT_PLYVEL, *args]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_version_matches_installed_package() -> None:
    assert metadata("tallystick")["Version"] == tallystick.__version__
    assert "__version__" in dir(tallystick)
    result = run_without_plyvel("--version")
    assert (result.returncode, result.stdout) == (0, f"tallystick {tallystick.__version__}\n")


def test_missing_plyvel_error_names_packages_to_install(tmp_path: Path) -> None:
    create_network(NetworkPlan(tmp_path / "net"), unix_ms())
    folder = tmp_path / "net" / "nodes" / "bank-a"
    for args in (
        ("network", "init", str(tmp_path / "other")),
        ("node", "run", "--config", str(folder / "node.toml")),
        ("ledger", "verify", str(folder)),
    ):
        result = run_without_plyvel(*args)
        assert result.returncode == 1
        assert "libleveldb-dev" in result.stderr
        assert 'pip install "plyvel<2"' in result.stderr
        assert "Traceback" not in result.stderr
    assert not (tmp_path / "other" / "genesis.json").exists()


def test_wallet_commands_work_without_plyvel() -> None:
    result = run_without_plyvel("keys", "--help")
    assert (result.returncode, result.stderr) == (0, "")


def test_ctrl_c_during_import_exits_without_traceback() -> None:
    """The signal is raised at the first import of a project module, so the test does not depend on
    timing.
    """
    code = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)  # a job in the background is born deaf to it
class Impatient:
    def find_spec(self, name, path=None, target=None):
        if name == "tallystick.cli":
            os.kill(os.getpid(), signal.SIGINT)
sys.meta_path.insert(0, Impatient())
import tallystick.__main__
"""
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stderr) == (-signal.SIGINT, "")
