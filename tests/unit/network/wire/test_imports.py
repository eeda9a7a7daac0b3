"""Tests that the wire package is cheap to import and loads nothing that raises interpreter limits
or performs I/O.
"""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]

PROGRAM = """
import sys, pkgutil, importlib
before = sys.getrecursionlimit()
import tallystick.network.wire as wire
for module in pkgutil.walk_packages(wire.__path__, "tallystick.network.wire."):
    importlib.import_module(module.name)
heavy = {"web3", "eth_account", "eth_abi", "py_ecc", "aiohttp", "pydantic", "plyvel", "uvloop"}
loaded = sorted(heavy & set(sys.modules))
sys.exit(f"loaded {loaded}" if loaded or sys.getrecursionlimit() != before else 0)
"""


def test_wire_import_is_light_and_keeps_recursion_limit() -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
