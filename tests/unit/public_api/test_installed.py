"""Tests that an installation reports its version, and that a wallet-only installation reports what
it lacks to run a node.
"""

import signal
import subprocess
import sys
from importlib.metadata import metadata
from pathlib import Path

import tallystick

WITHOUT_PLYVEL = """
import sys
sys.modules["plyvel"] = None
from tallystick.__main__ import main
main()
"""


def run_without_plyvel(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", WITHOUT_PLYVEL, *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_version_is_that_of_the_installed_package() -> None:
    assert metadata("tallystick")["Version"] == tallystick.__version__
    assert "__version__" in dir(tallystick)
    told = run_without_plyvel("--version")
    assert (told.returncode, told.stdout) == (0, f"tallystick {tallystick.__version__}\n")


def test_without_its_database_a_node_names_the_packages_to_install(tmp_path: Path) -> None:
    assert run_without_plyvel("network", "init", str(tmp_path / "net")).returncode == 0
    folder = tmp_path / "net" / "nodes" / "bank-a"
    for words in (
        ("node", "run", "--config", str(folder / "node.toml")),
        ("ledger", "verify", str(folder)),
    ):
        told = run_without_plyvel(*words)
        assert told.returncode == 1
        assert "libleveldb-dev" in told.stderr
        assert 'pip install "plyvel<2"' in told.stderr
        assert "Traceback" not in told.stderr


def test_a_wallet_alone_has_its_commands() -> None:
    told = run_without_plyvel("keys", "--help")
    assert (told.returncode, told.stderr) == (0, "")


def test_ctrl_c_while_the_command_is_being_loaded_ends_it_without_a_traceback() -> None:
    """The signal is raised at the first import of a project module, so the test does not depend on
    timing.
    """
    code = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)  # a job in the background is born deaf to it
class Impatient:
    def find_spec(self, name, path=None, target=None):
        if name == "tallystick.wallet":
            os.kill(os.getpid(), signal.SIGINT)
sys.meta_path.insert(0, Impatient())
import tallystick.__main__
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")
