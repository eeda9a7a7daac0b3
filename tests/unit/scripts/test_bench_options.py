"""Every benchmark loads, and refuses a number that is out of range."""

from argparse import ArgumentParser
from types import SimpleNamespace

import pytest

import bench
from benches import published
from benches.runner import BenchParser


@pytest.mark.parametrize("name", bench.BENCHES)
def test_benchmark_loads_and_prints_its_options(name, capsys):
    with pytest.raises(SystemExit, match="0"):
        bench.main([name, "--help"])
    assert capsys.readouterr().out.startswith(f"usage: bench {name} ")


@pytest.mark.parametrize("arguments", published.list_runs())
def test_run_on_the_benchmarks_page_has_valid_arguments(arguments, monkeypatch):
    def parse_and_exit(parser, words):
        ArgumentParser.parse_args(parser, words)
        raise SystemExit(0)

    monkeypatch.setattr(BenchParser, "parse_args", parse_and_exit)
    with pytest.raises(SystemExit, match="0"):
        bench.main(arguments.split())


def test_all_continues_after_a_failed_run_and_then_fails(monkeypatch, capsys):
    monkeypatch.setattr(published, "list_runs", lambda: ["disk --rate 0", "--list", "skipped"])
    assert bench.main(["all", "--skip", "skipped"]) == 1
    assert capsys.readouterr().out.endswith("1 of 2 runs failed:\n  disk --rate 0\n")


@pytest.mark.parametrize(("stolen_s", "is_reported"), [(2, False), (30, True)])
def test_overloaded_host_is_reported(stolen_s, is_reported, monkeypatch, capsys):
    monkeypatch.setattr(published, "list_runs", list)
    monkeypatch.setattr(bench, "time", SimpleNamespace(monotonic=iter([50, 150]).__next__))
    monkeypatch.setattr(bench, "read_stolen_s_per_core", iter([7, 7 + stolen_s]).__next__)
    assert bench.main(["all"]) == 0
    assert (f"the hypervisor took {stolen_s}%" in capsys.readouterr().err) == is_reported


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
