"""Describes a campaign's failing seeds for an assertion message."""

from tests.sim.plan import Engine
from tests.sim.run import Result


def describe_failures(results: list[Result], engine: Engine = "pbft") -> list[str]:
    """Return one line per failed seed, with the command that replays it."""
    return [
        f"{result.violation}  ->  ./scripts/replay {result.seed} --engine {engine}\n{result.cause}"
        for result in results
        if result.violation is not None
    ]
