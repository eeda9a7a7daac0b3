"""All mutants. Importing a module of this folder registers the mutants that it defines."""

from importlib import import_module
from pathlib import Path

from tests.mutants.planted import MUTANTS

__all__ = ["MUTANTS"]

for path in sorted(Path(__file__).parent.glob("[a-z]*.py")):
    if not path.stem.startswith(("test_", "conftest")):
        import_module(f"tests.mutants.{path.stem}")
