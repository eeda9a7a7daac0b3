"""Every benchmark loads, and refuses a number that is out of range."""

import re

import pytest

import bench
from recorded_costs import ROOT


@pytest.mark.parametrize("name", bench.BENCHES)
def test_benchmark_loads_and_prints_its_options(name, capsys):
    with pytest.raises(SystemExit, match="0"):
        bench.main([name, "--help"])
    assert capsys.readouterr().out.startswith(f"usage: bench {name} ")


def test_every_command_on_the_benchmarks_page_exists():
    page = (ROOT / "docs/reference/benchmarks.md").read_text()
    names = set(re.findall(r"(?m)\| `([a-z][a-z-]*)[^|]*` \|$", page.partition("## Method")[0]))
    assert names
    assert names <= set(bench.BENCHES)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("disk --rate 0", "--rate: must be at least 1"),
        ("many-banks --banks 61", "--banks: must be at least 2 and at most 60"),
        ("controls --rounds many", "--rounds: invalid number value"),
        ("growth --accounts 400 3", "--accounts: must be at least 4"),
        ("--connections 6", "--connections must be a multiple of 4"),
    ],
)
def test_invalid_number_is_explained(words, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        bench.main(words.split())
    assert message in capsys.readouterr().err
