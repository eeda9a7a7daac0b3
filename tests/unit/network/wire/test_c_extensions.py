"""Tests that every C extension is built and used when a C compiler is available."""

import shutil
import sysconfig
from pathlib import Path
from types import ModuleType

import pytest

from tallystick.network.proofs import state_map
from tallystick.network.wire import hashing
from tallystick.node.storage import paged_table, row_crypto
from tallystick.services.fraud.screening import string_search
from tests.unit.network.wire.python_fallbacks import load_pure_python

EXTENSIONS = {
    "_hashing": hashing,
    "_state_map": state_map,
    "_rows": row_crypto,
    "_entries": paged_table,
    "_name_search": string_search,
}


@pytest.mark.parametrize(("extension", "module"), EXTENSIONS.items(), ids=list(EXTENSIONS))
def test_extension_is_compiled_when_compiler_exists(extension: str, module: ModuleType) -> None:
    header = Path(sysconfig.get_path("include")) / "Python.h"
    if shutil.which("cc") is None or not header.exists():
        pytest.skip("there is no C compiler, or no headers of Python")
    assert module.COMPILED, "./scripts/setup recompiles it after pyproject.toml has changed"
    assert not load_pure_python(module, f"{module.__package__}.{extension}").COMPILED
