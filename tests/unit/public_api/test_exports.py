"""Tests that the public API is complete, imported lazily, and identical at runtime and for type
checkers.
"""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import tallystick

HELP_MODULES_MAX = 495
"""Most are the standard library's and typer's. Importing one heavy package would add hundreds."""

HEAVY_PACKAGES = ("aiohttp", "web3", "eth_account", "eth_keyfile", "typer", "rich", "py_ecc")


def modules_loaded_by(code: str) -> set[str]:
    """Return the top-level modules loaded after running `code` in a fresh interpreter."""
    script = f"{code}\nimport sys; print(' '.join({{name.split('.')[0] for name in sys.modules}}))"
    return set(run_python(script).splitlines()[-1].split())


def run_python(code: str) -> str:
    """Return the output of running `code` in a fresh interpreter."""
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    return result.stdout


@pytest.mark.parametrize(
    "code",
    [
        "import tallystick",
        "import tallystick.network.wire.transactions.codec",
        "import tallystick.network.proofs.verifier",
        "from tallystick import verify_receipt",
        "import tallystick.wallet.core.tx_builder",
    ],
)
def test_offline_imports_load_no_heavy_packages(code: str) -> None:
    assert modules_loaded_by(code).isdisjoint(HEAVY_PACKAGES)


def test_wallet_import_loads_no_ethereum_packages() -> None:
    assert modules_loaded_by("from tallystick import Wallet, LocalSigner").isdisjoint(
        {"web3", "eth_account", "eth_keyfile"}
    )


@pytest.mark.parametrize("name", tallystick.__all__)
def test_every_exported_name_resolves(name: str) -> None:
    assert getattr(tallystick, name) is not None
    assert name in dir(tallystick)


def test_web3_is_imported_lazily() -> None:
    assert "web3" not in modules_loaded_by("import tallystick")
    assert "web3" in modules_loaded_by("import tallystick; tallystick.web3.Provider")


def test_unknown_attribute_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Walet'"):
        _ = tallystick.Walet  # type: ignore[attr-defined]


def test_type_checking_imports_match_exported_names() -> None:
    tree = ast.parse(Path(tallystick.__file__).read_text("utf-8"))
    imported = {
        alias.name
        for node in ast.walk(tree)
        if isinstance(node, ast.If)
        for statement in node.body
        if isinstance(statement, ast.ImportFrom)
        for alias in statement.names
    }
    assert imported - {"import_module"} == set(tallystick.__all__)


def test_help_command_imports_few_modules() -> None:
    """Imports dominate startup time, so this test limits their number. A time limit would depend on
    the machine.
    """
    code = "import sys; sys.argv=['tallystick','--help']\nimport tallystick.__main__ as m\ntry: m.main()\nexcept SystemExit: pass"
    words = run_python(f"{code}\nprint(len(sys.modules))").split()
    assert "receipt" in words
    assert int(words[-1]) <= HELP_MODULES_MAX
    assert modules_loaded_by(code).isdisjoint(
        {"web3", "eth_account", "eth_keyfile", "aiohttp", "plyvel", "rich", "py_ecc", "uvloop"}
    )
