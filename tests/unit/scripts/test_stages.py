"""Tests that `./scripts/test` runs every test file exactly once."""

import runpy
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
SCRIPT = runpy.run_path(str(ROOT / "scripts" / "test.py"))


def files_below(paths):
    for path in (ROOT / each for each in paths):
        assert path.exists()
        yield from path.rglob("test_*.py") if path.is_dir() else [path]


def files_of(stage):
    named = [each for each in stage.arguments if each.startswith("tests")]
    ignored = [each.partition("=")[2] for each in stage.arguments if each.startswith("--ignore=")]
    return set(files_below(named)) - set(files_below(ignored))


@pytest.mark.parametrize(
    ("words", "left_out"),
    [
        (["--all"], []),
        ([], ["tests/services"]),
        (["--fast"], ["tests/services", "tests/e2e", "tests/lifecycle"]),
    ],
)
def test_each_file_is_in_one_stage(words, left_out):
    stages = [SCRIPT["BACKGROUND"], *SCRIPT["stages"](SCRIPT["_parser"]().parse_args(words))]
    wanted = set(files_below(["tests"])) - set(files_below(left_out))
    assert Counter(file for stage in stages for file in files_of(stage)) == Counter(wanted)


def test_every_slow_entry_names_an_existing_test():
    entries = [line for line in (ROOT / "tests/slow.txt").read_text().splitlines() if line]
    named = [line.partition("::") for line in entries if not line.startswith("#")]
    missing = [
        (file, function)
        for file, _, function in named
        if not (ROOT / file).is_file()
        or (function and f"def {function}(" not in (ROOT / file).read_text())
    ]
    assert named
    assert missing == []


@pytest.mark.parametrize("option", ["--all", "--long"])
def test_complete_runs_include_the_slow_tests(option):
    options = SCRIPT["_parser"]().parse_args([option])
    for stage in [SCRIPT["BACKGROUND"], *SCRIPT["stages"](options)]:
        assert "slow" not in " ".join(SCRIPT["chosen"](stage, options))
