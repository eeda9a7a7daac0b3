"""Checks that each guarantee in the manual names tests that exist and run in CI.

Collection fails for any function without a case in CI, unless `LONG_TESTS` lists it.
"""

import re

from stage_plans import plan_full_run
from tests.selection import LONG_TESTS
from tests.tidy.repository import ROOT

TEST_LINK = re.compile(r"\[`(test_\w+)`\]\(\.\./\.\./(tests/[\w/.]+)\)")


def test_every_guarantee_names_tests_that_ci_runs():
    page = (ROOT / "docs/concepts/guarantees.md").read_text("utf-8")
    _, *rows = re.findall(r"(?m)^\| .*", page)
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
