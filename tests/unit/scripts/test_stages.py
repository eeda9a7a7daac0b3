"""Tests that `./scripts/test` runs every test file exactly once, and reports what it skipped."""

import runpy
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
SCRIPT = runpy.run_path(str(ROOT / "scripts" / "test.py"))


def parse_options(*words):
    return SCRIPT["build_parser"]().parse_args(words)


def find_test_files(names):
    paths = [ROOT / name for name in names]
    assert [path for path in paths if not path.exists()] == []
    return {
        file for path in paths for file in (path.rglob("test_*.py") if path.is_dir() else [path])
    }


@pytest.mark.parametrize(
    ("words", "left_out"),
    [
        (["--all"], []),
        (["--long"], []),
        ([], ["tests/services"]),
        (["--fast"], ["tests/services", "tests/e2e", "tests/lifecycle"]),
        (["--fast", "--all"], ["tests/services", "tests/e2e", "tests/lifecycle"]),
    ],
)
def test_each_file_is_in_exactly_one_stage(words, left_out):
    plan = SCRIPT["plan_run"](parse_options(*words))
    files = Counter(
        file
        for stage in (*plan.foreground, *plan.background)
        for file in find_test_files(stage.paths) - find_test_files(stage.ignored)
    )
    assert files == Counter(find_test_files(["tests"]) - find_test_files(left_out))


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], ["--select=quick"]),
        (["--all", "--rotation", "abc"], ["--select=ci", "--rotation=abc"]),
        (["--long"], ["--select=every"]),
    ],
)
def test_options_choose_the_selection(words, expected):
    assert SCRIPT["build_selection_args"](parse_options(*words)) == expected


def test_last_line_names_what_was_skipped_without_shared_folder():
    stage = {"passed": 5, "skipped": 3, "skipped_without_shared": 0, "failures": ["FAILED a"]}
    assert SCRIPT["format_totals"]([stage, stage], 1, False) == "10 passed, 2 failed, 6 skipped"
    assert SCRIPT["format_totals"]([], 1, False) == "0 passed, 1 failed, 0 skipped"
    assert SCRIPT["format_totals"]([stage | {"skipped_without_shared": 2}], 0, True) == (
        "5 passed, 1 failed, 3 skipped; SKIPPED because ../shared is missing: the compatibility "
        "check, and 2 tests of published vectors or released data"
    )


def test_check_fails_if_any_command_fails_even_silently():
    assert SCRIPT["run_check"]("example", [["true"], ["true"]]) == ""
    assert SCRIPT["run_check"]("example", [["false"], ["true"]]) == "example:"
