"""Adds the option for extra runs per engine: `pytest tests/explorer -k campaign --explore N`."""

import pytest

RUNS_PER_TEST = 250
CAMPAIGN_FIRST_SEED = 10_000


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("explorer")
    group.addoption("--explore", type=int, default=12_000, metavar="N", help="runs of a campaign")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "campaign_first" in metafunc.fixturenames:
        runs = metafunc.config.getoption("--explore", default=12_000)
        first_seeds = range(CAMPAIGN_FIRST_SEED, CAMPAIGN_FIRST_SEED + runs, RUNS_PER_TEST)
        metafunc.parametrize("campaign_first", first_seeds)
