"""Loads the pure Python fallbacks of modules that have C extensions."""

import importlib.util
import sys
from types import ModuleType

import pytest


def load_pure_python(module: ModuleType, *extensions: str) -> ModuleType:
    """Import a separate copy of `module` as if the C extensions `extensions` were missing."""
    spec = importlib.util.find_spec(module.__name__)
    assert spec is not None
    assert spec.loader is not None
    copy = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        for extension in extensions:
            patch.setitem(sys.modules, extension, None)
        spec.loader.exec_module(copy)
    return copy
