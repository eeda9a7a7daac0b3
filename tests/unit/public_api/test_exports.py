"""Tests that the public API is complete, imported lazily, and identical at runtime and for type
checkers.
"""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import tallystick

HELP_MODULES_MAX = 470
"""Most are the standard library's and typer's. Importing one heavy package would add hundreds."""

HEAVY = ("aiohttp", "web3", "eth_account", "eth_keyfile", "typer", "rich", "py_ecc")


def loaded_after(code: str) -> set[str]:
    """Return the top-level modules loaded after running `code` in a fresh interpreter."""
    script = f"{code}\nimport sys; print(' '.join({{name.split('.')[0] for name in sys.modules}}))"
    return set(printed_by(script).splitlines()[-1].split())


def printed_by(code: str) -> str:
    """Return the output of running `code` in a fresh interpreter."""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    return done.stdout


@pytest.mark.parametrize(
    "code",
    ["import tallystick", "import tallystick.network.wire.transactions.codec", "import tallystick.network.proofs.verifier",
     "from tallystick import verify_receipt", "import tallystick.wallet.core.tx_builder"],
)  # fmt: skip
def test_what_needs_no_network_loads_none(code: str) -> None:
    assert loaded_after(code).isdisjoint(HEAVY)


def test_the_wallet_itself_loads_no_ethereum_tools_until_a_keystore_is_opened() -> None:
    assert loaded_after("from tallystick import Wallet, LocalSigner").isdisjoint(
        {"web3", "eth_account", "eth_keyfile"}
    )


@pytest.mark.parametrize("name", tallystick.__all__)
def test_every_name_of_the_face_is_there(name: str) -> None:
    assert getattr(tallystick, name) is not None
    assert name in dir(tallystick)


def test_web3_is_there_once_it_is_used() -> None:
    assert "web3" not in loaded_after("import tallystick")
    assert "web3" in loaded_after("import tallystick; tallystick.web3.Provider")


def test_what_is_not_there_says_so() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Walet'"):
        _ = tallystick.Walet  # type: ignore[attr-defined]


def test_the_type_checker_is_told_the_same_names() -> None:
    tree = ast.parse(Path(tallystick.__file__).read_text("utf-8"))
    told = {
        alias.name
        for node in ast.walk(tree)
        if isinstance(node, ast.If)
        for statement in node.body
        if isinstance(statement, ast.ImportFrom)
        for alias in statement.names
    }
    assert told - {"import_module"} == set(tallystick.__all__)


def test_help_is_there_at_once_because_it_loads_little() -> None:
    """Imports dominate startup time, so this test limits their number. A time limit would depend on
    the machine.
    """
    code = "import sys; sys.argv=['tallystick','--help']\nimport tallystick.__main__ as m\ntry: m.main()\nexcept SystemExit: pass"
    words = printed_by(f"{code}\nprint(len(sys.modules))").split()
    assert "receipt" in words
    assert int(words[-1]) <= HELP_MODULES_MAX
    assert loaded_after(code).isdisjoint(
        {"web3", "eth_account", "eth_keyfile", "aiohttp", "plyvel", "rich", "py_ecc", "uvloop"}
    )
