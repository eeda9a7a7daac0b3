"""Loads the pure Python fallbacks of modules that have C extensions."""

import importlib.util
import sys
from types import ModuleType

import pytest


def in_python(module: ModuleType, *twins: str) -> ModuleType:
    """Import a separate copy of `module` as if the C extensions `twins` were missing."""
    spec = importlib.util.find_spec(module.__name__)
    assert spec is not None
    assert spec.loader is not None
    copy = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        for twin in twins:
            patch.setitem(sys.modules, twin, None)
        spec.loader.exec_module(copy)
    return copy
