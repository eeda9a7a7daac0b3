"""Tests that CI covers every function, and that the quick tests follow their recorded costs."""

import json
import re
import subprocess
import sys
from dataclasses import dataclass

import pytest

from recorded_costs import ROOT, Cost, Timing, find_over_budget, merge_costs, summarize_measurements
from tests import selection
from tests.books.dialects import DATABASES, DIALECT_TESTS
from tests.run_report import SHARED


@dataclass(frozen=True)
class FakeCase:
    nodeid: str
    marks: tuple[pytest.MarkDecorator, ...] = ()

    def iter_markers(self, name):
        return (mark for mark in self.marks if mark.name == name)

    def get_closest_marker(self, name):
        return next(self.iter_markers(name), None)


def make_cases(count, *marks, function="tests/test_a.py::test_a"):
    return [FakeCase(f"{function}[{index}-{len(marks)}]", marks) for index in range(count)]


def run_pytest(folder, source, *args):
    (folder / "test_example.py").write_text(f"import pytest, time\n{source}")
    command = [sys.executable, "-m", "pytest", "-c", ROOT / "pyproject.toml", "--rootdir", folder]
    command += ["-q", "-p", "no:cacheprovider", f"--report-folder={folder}", *args, folder]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_ci_and_long_run_divide_the_cases_and_ci_keeps_both_engines(tmp_path):
    source = (
        "@pytest.mark.long(after=1)\n"
        "@pytest.mark.parametrize('seed', [pytest.param(0, marks=pytest.mark.long), 1, 2])\n"
        "@pytest.mark.parametrize('engine', ['pbft', 'raft'])\n"
        "def test_seeds(engine, seed): pass\n"
    )
    ci, long = (
        re.findall(r"\[(.+)\]", run_pytest(tmp_path, source, "--co", f"--select={name}").stdout)
        for name in ("ci", "long")
    )
    assert (ci, long) == (["pbft-1", "raft-1"], ["pbft-0", "pbft-2", "raft-0", "raft-2"])


def test_ci_uses_postgresql_where_the_sql_differs():
    assert all((ROOT / path.partition("::")[0]).exists() for path in DIALECT_TESTS)
    for folder, count in (("sql", 1), ("relay", 0)):
        function = f"tests/unit/services/{folder}/test_a.py::test_a"
        cases = make_cases(1, *DATABASES[1].marks, function=function)
        assert len(selection.select_for_ci(cases)) == count


def test_golden_histories_cannot_be_long():
    cases = make_cases(2, pytest.mark.long, function="tests/vectors/levels/test_a.py::test_a")
    (error,) = selection.find_errors(cases, cases[:1])
    assert "Remove its `long` marker" in error


def test_collection_fails_if_function_has_no_case_in_ci(tmp_path):
    source = (
        "@pytest.mark.skip\ndef test_skipped(): pass\n"
        "@pytest.mark.long\ndef test_long(): pass\n"
        "@pytest.mark.parametrize('number', [])\ndef test_empty(number): pass\n"
    )
    result = run_pytest(tmp_path, source)
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_skipped has no case in CI" in result.stderr
    assert "test_long has no case in CI" in result.stderr
    assert "test_empty has no case in CI" in result.stderr


def test_run_reports_outcomes_and_timings(tmp_path):
    source = (
        "@pytest.fixture(scope='module')\ndef network(): pass\n"
        "def test_fails(network): assert 1 == 2\n"
        f"def test_needs_vectors(): pytest.skip('nothing at {SHARED}')\n"
        "@pytest.mark.long(after=1)\n@pytest.mark.parametrize('seed', range(6))\n"
        "def test_seeds(seed): pass\n"
    )
    run_pytest(tmp_path, source, "--select=ci")
    outcomes, timings = (
        json.loads(next(tmp_path.glob(f"*.{kind}")).read_text()) for kind in ("outcomes", "timings")
    )
    (failure,) = outcomes.pop("failures")
    assert "test_fails E   assert 1 == 2" in failure
    assert outcomes == {"passed": 1, "skipped": 1, "skipped_without_shared": 1}
    assert {name.partition("::")[2] for name in timings} == {
        "",
        "test_fails",
        "test_needs_vectors",
        "test_seeds[0]",
    }
    assert all(min(Timing(*row)[:2]) > 0 for row in timings.values())


def test_listed_tests_exist_and_long_ones_are_documented():
    assert len(selection.LONG_TESTS) <= selection.LONG_TESTS_MAX
    for name in (*selection.ESSENTIAL_TESTS, *selection.LONG_TESTS):
        file, _, function = name.partition("[")[0].partition("::")
        assert f"def {function or 'test_'}{'(' if function else ''}" in (ROOT / file).read_text()
    assert all((ROOT / path.partition("::")[0]).exists() for path in selection.NEVER_LONG)
    page = (ROOT / "docs/internals/testing.md").read_text()
    assert [name for name in selection.LONG_TESTS if name.partition("::")[0] not in page] == []


def test_quick_run_takes_cheapest_unrecorded_and_essential_tests():
    essential = selection.ESSENTIAL_TESTS[0]
    costs = {
        "many.py": Cost(30, 3.0),
        "many.py::test_costly": Cost(1, 2.0),
        "few.py": Cost(2, 1.0),
        essential: Cost(1, 9.0),
    }
    over_budget = find_over_budget(costs, 3.5)
    names = ["many.py::test_a", "new.py::test_a", f"{essential}::test_a"]
    assert all(selection.is_quick(FakeCase(name), over_budget) for name in names)
    names = ["many.py::test_costly[1]", "few.py::test_a"]
    assert not any(selection.is_quick(FakeCase(name), over_budget) for name in names)


def test_shared_fixture_counts_once_and_costly_function_gets_its_own_line():
    first = {
        "a.py": 0.5,
        "a.py::test_a": 0.2,
        "a.py::test_b": 2.0,
        "b.py": 8.0,
        "b.py::test_a": 0.1,
    }
    second = {"a.py": 0.4, "a.py::test_a[1]": 0.1, "b.py::test_b": 4.0}
    busy = {name: Timing(cost_s, cost_s) for name, cost_s in first.items()}
    waiting = {name: Timing(0.0, 2 * cost_s) for name, cost_s in second.items()}
    assert summarize_measurements([busy, waiting]) == {
        "a.py": Cost(1, 0.8),
        "a.py::test_b": Cost(1, 2.0),
        "b.py": Cost(2, 12),
    }


def test_recording_ignores_noise_and_drops_removed_tests():
    steady, slower, unmeasured = "tests/conftest.py", "tests/selection.py", "tests/run_report.py"
    recorded = dict.fromkeys(
        (steady, slower, unmeasured, f"{slower}::test_renamed", "tests/removed.py"), Cost(5, 2.0)
    )
    assert merge_costs(recorded, {steady: Cost(5, 2.5), slower: Cost(5, 4.0)}) == {
        steady: Cost(5, 2.0),
        slower: Cost(5, 4.0),
        unmeasured: Cost(5, 2.0),
    }
