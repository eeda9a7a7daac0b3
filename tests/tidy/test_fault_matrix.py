"""Checks that every fault × invariant cell in `tests/cells.toml` names an existing test, and that
every fault test appears in a cell.
"""

import ast
import tomllib
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
CELLS = tomllib.loads((ROOT / "tests" / "cells.toml").read_text("utf-8"))

REQUIRED_CELLS = {
    "F1": "I1 I2 I3 I4 I5 I6 I7 I8 I9 I11 I14",
    "F2": "I2 I3 I4 I5 I6 I7 I8 I14",
    "F3": "I2 I3 I4 I5 I6 I11 I13",
    "F4": "I3 I4 I5 I13 I15",
    "F5": "I3 I4 I7 I13 I14 I15",
    "F6": "I2 I3 I4 I6 I11 I13 I14",
    "F7": "I2 I3 I9 I14 I15",
    "F8": "I1 I2 I3 I8 I14",
    "F9": "I1 I2 I5 I8",
    "F10": "I1 I2 I3 I4 I8 I14",
    "F11": "I2 I13 I14 I15",
    "F12": "I1 I2 I3 I4 I9 I14 I15",
    "F13": "I1 I2 I5 I9 I10 I14",
    "F14": "I1 I2 I3 I4 I5 I11 I14",
    "F15": "I2 I3 I4 I6 I11 I14 I15",
    "F16": "I2 I3 I5 I12 I13",
    "F17": "I1 I2 I3 I7 I11 I12 I14",
    "F18": "I2 I3 I7 I8 I10 I12 I14 I15",
    "F19": "I6 I7 I11 I12 I13",
    "F20": "I2 I3 I6 I8 I14",
    "F21": "I7 I8 I9 I10 I15",
    "F22": "I2 I6 I7 I8 I10 I14",
    "F23": "I2 I6 I7 I10 I14",
    "F24": "I2 I6 I7 I14 I15",
}

FAULT_TEST_PATHS = (
    "tests/scenarios",
    "tests/e2e/consensus/test_faults.py",
    "tests/e2e/consensus/test_leader_kills.py",
    "tests/e2e/consensus/test_members.py",
    "tests/sim/test_validator_changes.py",
    "tests/sim/test_members.py",
    "tests/sim/test_oversized_blocks.py",
    "tests/sim/test_raft_members.py",
    "tests/sim/test_seeds.py",
    "tests/sim/test_maintenance.py",
)
"""Locations that contain only fault tests, so each test there must appear in a cell."""

NON_FAULT_TESTS = {
    "test_nodes_start_at_the_newest_level_unless_the_plan_names_another",
    "test_scenario_matches_golden_transcript",  # the individual scenarios are listed in the cells
    "test_every_scenario_documents_the_bug_it_covers",
    "test_old_seeds_do_not_generate_newer_fault_types",
    "test_old_seeds_generate_no_validator_changes",
    "test_old_seeds_do_not_generate_newer_maintenance_operations",
    "test_oversized_block_fault_appears_only_in_new_pbft_seeds",
}


def read_cells() -> dict[tuple[str, str], list[str]]:
    """Map each (fault, invariant) pair to its test names."""
    return {
        (fault, invariant): names.split()
        for fault, row in CELLS["faults"].items()
        for invariant, names in row.items()
        if invariant != "says"
    }


@cache
def read_function_names(path: str) -> frozenset[str]:
    tree = ast.parse((ROOT / path).read_text("utf-8"))
    node_types = ast.FunctionDef | ast.AsyncFunctionDef
    return frozenset(node.name for node in ast.walk(tree) if isinstance(node, node_types))


def test_fault_matrix_is_complete_and_has_tests() -> None:
    required = {
        (fault, invariant_id)
        for fault, row in REQUIRED_CELLS.items()
        for invariant_id in row.split()
    }
    actual = read_cells()
    assert len(required) == 146
    assert set(actual) == required
    assert [cell for cell, names in actual.items() if not names] == []
    assert {invariant for _, invariant in required} == set(CELLS["invariants"])
    assert set(CELLS["open"]) <= set(REQUIRED_CELLS)


def test_fault_matrix_names_only_existing_tests() -> None:
    tests = CELLS["tests"]
    referenced = {name for names in read_cells().values() for name in names}
    assert referenced - set(tests) == set(), "names without a test"
    missing = []
    for target in tests.values():
        path, _, function = target.partition("::")
        if not (ROOT / path).is_file() or (function and function not in read_function_names(path)):
            missing.append(target)
    assert missing == []


def test_every_fault_test_appears_in_fault_matrix() -> None:
    tests = CELLS["tests"]
    listed = {tests[name] for names in read_cells().values() for name in names}
    unlisted = []
    for location in FAULT_TEST_PATHS:
        files = (
            [ROOT / location] if location.endswith(".py") else sorted((ROOT / location).rglob("*"))
        )
        for file in files:
            path = str(file.relative_to(ROOT))
            if file.suffix == ".txt" and path not in listed:
                unlisted.append(path)
            elif file.name.startswith("test_") and file.suffix == ".py":
                unlisted += [
                    f"{path}::{name}"
                    for name in sorted(read_function_names(path))
                    if name.startswith("test_")
                    and name not in NON_FAULT_TESTS
                    and f"{path}::{name}" not in listed
                ]
    assert unlisted == []
