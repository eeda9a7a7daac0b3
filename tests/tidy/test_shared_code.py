"""Checks that shared test code is in helper modules, and not in `test_*.py` modules."""

import ast
import re

import pytest

from tests.tidy.repository import ROOT, list_tracked_files

IMPORT = re.compile(
    r"^ *((?:from tests\S* import (?:\([^)]*\)|.*))|import tests\..*)", re.MULTILINE
)


def find_test_module_imports(source: str, *, may_run_tests: bool = False) -> list[str]:
    """Return the test modules that `source` imports.

    A mutant names the tests that must kill it, so `may_run_tests` allows importing a test module
    as a whole. Importing a name from it is never allowed.
    """
    modules = []
    for statement in IMPORT.findall(source):
        if "test_" not in statement:
            continue
        (node,) = ast.parse(statement).body
        if isinstance(node, ast.ImportFrom):
            modules.append(node.module)
        if not may_run_tests:
            modules += [alias.name for alias in node.names]
    return [name for name in modules if name.rpartition(".")[2].startswith("test_")]


def test_no_file_imports_a_test_module() -> None:
    violations = [
        f"{path.relative_to(ROOT)} imports {module}"
        for path in list_tracked_files()
        if path.suffix == ".py"
        for module in find_test_module_imports(
            path.read_text("utf-8"), may_run_tests=path.parent == ROOT / "tests" / "mutants"
        )
    ]
    assert violations == [], "move the shared code into a helper module"


@pytest.mark.parametrize(
    ("source", "count", "count_in_mutants"),
    [
        ("from tests.unit.test_a import helper", 1, 1),
        (
            "def f():\n    from tests.unit import (\n        helpers,\n        test_a as a,\n    )",
            1,
            0,
        ),
        ("import tests.unit.test_a", 1, 0),
        ("from tests.books.ledgers import make_test_genesis", 0, 0),
    ],
)
def test_every_form_of_import_is_found(source: str, count: int, count_in_mutants: int) -> None:
    assert len(find_test_module_imports(source)) == count
    assert len(find_test_module_imports(source, may_run_tests=True)) == count_in_mutants
