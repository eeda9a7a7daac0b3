"""Helpers that turn a test, a simulator seed or a scenario into a function that kills a mutant."""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.scenarios.play import Play
from tests.sim.run import run_seed
from tests.unit.consensus.pbft import test_view_change
from tests.unit.node.core.proposals.test_validation import Stage

SCENARIOS = Path(__file__).resolve().parent.parent / "scenarios"


def play(
    test: Callable[..., Any], *arguments: Any, lab: Any = None, **named: Any
) -> Callable[[], None]:
    """Return a killer that runs a test as pytest would, with the suite's fixtures and these
    arguments.
    """

    def kill() -> None:
        given: list[Any] = []
        names = list(inspect.signature(test).parameters)
        if "stage" in names:
            given.append(Stage())
        elif "left" in names:
            given.append(inspect.unwrap(test_view_change.left)())
        elif lab is not None:
            given.append(inspect.unwrap(lab)())
        with ExitStack() as stack:
            own: dict[str, Any] = dict(named)
            if "tmp_path" in names:
                own["tmp_path"] = Path(stack.enter_context(TemporaryDirectory()))
            if "monkeypatch" in names:
                own["monkeypatch"] = stack.enter_context(pytest.MonkeyPatch.context())
            coroutine = test(*given, *arguments, **own)
            if inspect.iscoroutine(coroutine):
                asyncio.run(coroutine)

    kill.__name__ = test.__name__
    return kill


def seed(number: int) -> Callable[[], None]:
    """Return a killer that runs a simulator seed and raises any violation."""

    def kill() -> None:
        result = run_seed(number)
        if result.violation is not None:
            raise result.violation

    kill.__name__ = f"seed {number}"
    return kill


def scenario(name: str) -> Callable[[], None]:
    """Return a killer that runs a golden scenario. Only its expectations, the invariants and the
    specification can kill; a changed transcript cannot.
    """

    def kill() -> None:
        Play.read(SCENARIOS / f"{name}.txt").perform()

    kill.__name__ = f"scenario {name}"
    return kill
