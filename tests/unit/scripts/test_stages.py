"""Tests that `./scripts/test` runs every test file exactly once."""

import runpy
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
SCRIPT = runpy.run_path(str(ROOT / "scripts" / "test.py"))


def iter_test_files(paths):
    for path in (ROOT / name for name in paths):
        assert path.exists()
        yield from path.rglob("test_*.py") if path.is_dir() else [path]


def list_stage_files(stage):
    included = [argument for argument in stage.arguments if argument.startswith("tests")]
    ignored = [
        argument.partition("=")[2]
        for argument in stage.arguments
        if argument.startswith("--ignore=")
    ]
    return set(iter_test_files(included)) - set(iter_test_files(ignored))


@pytest.mark.parametrize(
    ("words", "left_out"),
    [
        (["--all"], []),
        ([], ["tests/services"]),
        (["--fast"], ["tests/services", "tests/e2e", "tests/lifecycle"]),
    ],
)
def test_each_file_is_in_exactly_one_stage(words, left_out):
    stages = [
        SCRIPT["BACKGROUND"],
        *SCRIPT["select_stages"](SCRIPT["_build_parser"]().parse_args(words)),
    ]
    expected = set(iter_test_files(["tests"])) - set(iter_test_files(left_out))
    assert Counter(file for stage in stages for file in list_stage_files(stage)) == Counter(
        expected
    )


def test_every_slow_entry_names_existing_test():
    entries = [line for line in (ROOT / "tests/slow.txt").read_text().splitlines() if line]
    parsed = [line.partition("::") for line in entries if not line.startswith("#")]
    missing = [
        (file, function)
        for file, _, function in parsed
        if not (ROOT / file).is_file()
        or (function and f"def {function}(" not in (ROOT / file).read_text())
    ]
    assert parsed
    assert missing == []


@pytest.mark.parametrize("option", ["--all", "--long"])
def test_complete_runs_include_slow_tests(option):
    options = SCRIPT["_build_parser"]().parse_args([option])
    for stage in [SCRIPT["BACKGROUND"], *SCRIPT["select_stages"](options)]:
        assert "slow" not in " ".join(SCRIPT["build_marker_args"](stage, options))
