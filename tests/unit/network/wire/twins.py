"""Modules with compiled twins, as they are where nothing was compiled."""

import importlib.util
import sys
from types import ModuleType

import pytest


def in_python(module: ModuleType, *twins: str) -> ModuleType:
    """A second copy of the module, made as if its compiled twins were missing."""
    spec = importlib.util.find_spec(module.__name__)
    assert spec is not None
    assert spec.loader is not None
    copy = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        for twin in twins:
            patch.setitem(sys.modules, twin, None)
        spec.loader.exec_module(copy)
    return copy
