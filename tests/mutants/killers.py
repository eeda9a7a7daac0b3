"""Helpers that turn a test, a simulator seed or a scenario into a function that kills a mutant."""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tallystick.contracts.protocol_levels import NEWEST
from tests.scenarios.interpreter import Scenario
from tests.sim.regression_seeds import load_regression_seeds
from tests.sim.run import run_seed
from tests.unit.consensus.pbft import test_view_change
from tests.unit.node.core.proposals.proposal_harness import ProposalHarness

SCENARIOS = Path(__file__).resolve().parent.parent / "scenarios"


def make_test_killer(
    test: Callable[..., Any], *args: Any, fixture: Any = None, **kwargs: Any
) -> Callable[[], None]:
    """Return a killer that runs a test as pytest would, with the suite's fixtures and these
    arguments.
    """

    def kill() -> None:
        fixtures: list[Any] = []
        parameter_names = list(inspect.signature(test).parameters)
        if "harness" in parameter_names:
            fixtures.append(ProposalHarness())
        elif "changing_view" in parameter_names:
            fixtures.append(inspect.unwrap(test_view_change.changing_view)())
        elif fixture is not None:
            fixtures.append(inspect.unwrap(fixture)())
        with ExitStack() as stack:
            call_kwargs: dict[str, Any] = dict(kwargs)
            if "tmp_path" in parameter_names:
                call_kwargs["tmp_path"] = Path(stack.enter_context(TemporaryDirectory()))
            if "monkeypatch" in parameter_names:
                call_kwargs["monkeypatch"] = stack.enter_context(pytest.MonkeyPatch.context())
            result = test(*fixtures, *args, **call_kwargs)
            if inspect.iscoroutine(result):
                asyncio.run(result)

    kill.__name__ = test.__name__
    return kill


def make_seed_killer(number: int, level: int = NEWEST) -> Callable[[], None]:
    """Return a killer that runs a simulator seed and raises any violation. A regression seed runs
    at the protocol level at which it failed.
    """
    levels = {
        entry.seed: entry.level for entry in load_regression_seeds() if entry.engine == "pbft"
    }

    def kill() -> None:
        result = run_seed(number, level=levels.get(number, level))
        if result.violation is not None:
            raise result.violation

    kill.__name__ = f"seed {number}"
    return kill


def make_scenario_killer(name: str) -> Callable[[], None]:
    """Return a killer that runs a golden scenario. Only its expectations, the invariants and the
    specification can kill; a changed transcript cannot.
    """

    def kill() -> None:
        Scenario.read(SCENARIOS / f"{name}.txt").run()

    kill.__name__ = f"scenario {name}"
    return kill
