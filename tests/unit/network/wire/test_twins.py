"""Where there is a C compiler, nothing that has a compiled twin goes without it."""

import shutil
import sysconfig
from pathlib import Path
from types import ModuleType

import pytest

from tallystick.network.proofs import state_map
from tallystick.network.wire import hashing
from tallystick.node.storage import paged_table, row_crypto
from tests.unit.network.wire.twins import in_python


@pytest.mark.parametrize(
    "module", [hashing, state_map, row_crypto, paged_table], ids=lambda module: module.__name__
)
def test_what_can_be_compiled_here_is_compiled(module: ModuleType) -> None:
    header = Path(sysconfig.get_path("include")) / "Python.h"
    if shutil.which("cc") is None or not header.exists():
        pytest.skip("there is no C compiler, or no headers of Python")
    assert module.COMPILED, "./scripts/setup compiles it anew once pyproject.toml has changed"
    room, _, name = module.__name__.rpartition(".")
    assert not in_python(module, f"{room}._{name}").COMPILED
