"""Searches the malicious validators' strategies for the longest wait, by hill climbing."""

from dataclasses import replace
from random import Random

from tests.sim.latency_plan import TERM_CHOICES, Strategy, mutate_strategy
from tests.sim.plan import Plan
from tests.sim.run import Result, run_seed


def list_extremes():
    """Return each field's first and last choice, unless it is the honest one."""
    return [
        {name: value}
        for name, values in TERM_CHOICES.items()
        for value in (values[0], values[-1])
        if value != getattr(Strategy(), name)
    ]


def search_worst_strategy(plan: Plan, steps: int) -> tuple[Strategy, Result]:
    """Return the worst strategy found. A violation ends the search.

    Most random strategies get their leader replaced at once, and small changes make no difference
    to that. Every other step therefore belongs to a second climb, which starts from honest
    behaviour and takes one field at a time to an extreme.
    """
    rng, extremes = Random(f"search/{plan.seed}"), list_extremes()
    strategy, worst = plan.latency.strategy, run_seed(plan.seed, plan=plan)
    swept, swept_wait_ms = Strategy(), 0
    for step in range(steps):
        if worst.violation is not None:
            break
        is_sweep = step % 2 == 0 and bool(extremes)
        candidate = (
            replace(swept, **extremes.pop(0)) if is_sweep else mutate_strategy(strategy, rng)
        )
        latency = replace(plan.latency, strategy=candidate)
        result = run_seed(plan.seed, plan=replace(plan, latency=latency))
        if result.violation is not None:
            return candidate, result
        wait_ms = result.latency.wait_ms_max
        if is_sweep and wait_ms >= swept_wait_ms:
            swept, swept_wait_ms = candidate, wait_ms
        if wait_ms >= worst.latency.wait_ms_max:
            strategy, worst = candidate, result
    return strategy, worst
