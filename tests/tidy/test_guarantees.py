"""Checks that each guarantee in the manual names tests that exist, run in CI and have a fault.

Collection fails for any function without a case in CI, unless `LONG_TESTS` lists it.
"""

import re

from faults import load_faults
from stage_plans import plan_full_run
from tests.selection import LONG_TESTS
from tests.tidy.repository import PACKAGES, ROOT

TEST_LINK = re.compile(r"\[`(test_\w+)`\]\(\.\./\.\./(tests/[\w/.]+)\)")


def read_guarantee_rows() -> list[str]:
    page = (ROOT / "docs/concepts/guarantees.md").read_text("utf-8")
    return re.findall(r"(?m)^\| .*", page)[1:]


def test_every_guarantee_names_tests_that_ci_runs():
    rows = read_guarantee_rows()
    plan = plan_full_run((), with_e2e=True, is_long=False)
    arguments = {argument for stage in plan.stages for argument in stage.command}
    assert rows
    for row in rows:
        tests = TEST_LINK.findall(row)
        assert 0 < len(tests) == row.count("/tests/"), row
        for function, file in tests:
            source = (ROOT / file).read_text("utf-8")
            assert re.search(rf"(?m)^(async )?def {function}\(", source), f"{file} lacks {function}"
            assert file in arguments, f"no stage of CI runs {file}"
            assert LONG_TESTS.keys().isdisjoint({file, f"{file}::{function}"}), function


def test_every_named_test_has_a_fault_that_applies_to_the_product():
    rows, covered_tests = read_guarantee_rows(), set()
    for name, fault in load_faults().items():
        (row,) = (row for row in rows if row.startswith(f"| {fault.guarantee}"))
        file, function = fault.test.partition("[")[0].split("::")
        covered_tests.add((row.split("|")[1], function, file))
        assert fault.edits, name
        for edit in fault.edits:
            assert edit.file.partition("/")[0] in PACKAGES, name
            assert (ROOT / edit.file).read_text("utf-8").count(edit.old) == 1, name
    named_tests = {(row.split("|")[1], *test) for row in rows for test in TEST_LINK.findall(row)}
    assert covered_tests == named_tests
