"""Runs every service under its systemd unit's restrictions, including the validator setup guide
without its installation step.

`tests/e2e/first_member.py` runs the guide's commands on this machine, with in-memory overlays so
that nothing persists. `tests/e2e/test_fresh_system.py` runs the whole guide on a minimal Debian.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.cli.systemd.installer import HIDDEN_DIRS
from tests.services.isolation import ISOLATION_SCRIPT

ROOT = Path(__file__).resolve().parent.parent.parent


@pytest.fixture(autouse=True)
def _skip_unless_installable() -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can install a service")
    if any(ROOT.is_relative_to(path) for path in HIDDEN_DIRS):
        pytest.skip(f"services do not see {ROOT}")


def run_isolated(program: str) -> str:
    """Run a test script in isolated namespaces and return its last line of output."""
    unshare_command = [
        "unshare",
        "--mount",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "sh",
        "-c",
        ISOLATION_SCRIPT,
    ]
    command = [*unshare_command, str(ROOT), sys.executable, str(ROOT / program), str(ROOT)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.splitlines()[-1]


def test_setup_guide_creates_voting_service() -> None:
    assert "new bank: backup" in json.loads(run_isolated("tests/e2e/first_member.py"))


def test_services_run_under_unit_restrictions() -> None:
    assert run_isolated("tests/services/closed_services.py") == "all answer"
