"""Shrinks a failing plan to a smaller one that violates the same invariant, with fewer faults,
fewer validators, a shorter fault phase or no Byzantine validators.

A smaller plan is the seed's plan plus a list of changes. Each change is a short string that
`./scripts/replay` accepts, so the result is reproducible. The search is greedy: it keeps a change
if the same invariant still fails.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.plan import Plan
from tests.sim.run import run_seed

CALM_WEATHER = ("loss", "duplication", "reorder")

TRIALS_MAX = 40
"""The maximum number of runs per shrink, which limits it to a few minutes."""


def smaller(plan: Plan, change: str) -> Plan:
    """Return the plan with one change applied, or raise `ValueError` if the change is unknown.

    The changes are `members=4`, `chaos=1000` (ms), `without=FAULT`, `no-hostile`, `no-observer`,
    `no-loss`, `no-duplication`, `no-reorder`, `no-bad` (only valid submissions), `changes=1` (only
    the first validator set change) and `no-upkeep`.
    """
    name, _, value = change.partition("=")
    match name:
        case "members":
            return _with_members(plan, int(value))
        case "chaos":
            return replace(plan, chaos_ms=int(value))
        case "changes":
            return replace(plan, changes=plan.changes[: int(value)])
        case "without":
            return replace(plan, faults=tuple(each for each in plan.faults if each != value))
        case "no-upkeep":
            return replace(plan, upkeep=None)
        case "no-hostile":
            return replace(plan, hostile={})
        case "no-observer":
            return replace(plan, observer=False)
        case "no-bad":
            return replace(plan, bad_share=0.0)
        case "no-loss":
            return replace(plan, weather=replace(plan.weather, loss=0.0))
        case "no-duplication":
            return replace(plan, weather=replace(plan.weather, duplication=0.0))
        case "no-reorder":
            return replace(plan, weather=replace(plan.weather, reorder=0.0))
    raise ValueError(f"no such change: {change}")


def changed(plan: Plan, changes: tuple[str, ...]) -> Plan:
    for change in changes:
        plan = smaller(plan, change)
    return plan


def _with_members(plan: Plan, members: int) -> Plan:
    """Return the plan with fewer validators, keeping as many of the remaining Byzantine ones as the
    network tolerates.
    """
    fewer = replace(plan, members=members)
    left = [node for node in sorted(plan.hostile) if node < members]
    return replace(fewer, hostile={node: plan.hostile[node] for node in left[: fewer.faults_max]})


def _offers(plan: Plan) -> Iterator[str]:
    """Yield the candidate changes, largest first."""
    if plan.hostile:
        yield "no-hostile"
    if plan.upkeep is not None:
        yield "no-upkeep"
    yield from (f"changes={fewer}" for fewer in range(len(plan.changes)))
    yield from (f"without={fault}" for fault in plan.faults)
    least = 4 if plan.engine == "pbft" else 3
    if plan.members > least:
        yield f"members={least}"
    for part in (4, 2):
        if plan.chaos_ms // part >= 500:
            yield f"chaos={plan.chaos_ms // part}"
    if plan.observer:
        yield "no-observer"
    if plan.bad_share:
        yield "no-bad"
    for name in CALM_WEATHER:
        if getattr(plan.weather, name):
            yield f"no-{name}"


def _breaks(plan: Plan) -> str | None:
    """Return the invariant that the plan violates, or None."""
    violation = run_seed(plan.seed, plan=plan).violation
    return None if violation is None else violation.invariant


def shrink(
    plan: Plan, invariant: str, breaks: Callable[[Plan], str | None] = _breaks
) -> tuple[str, ...]:
    """Return changes under which the plan still violates `invariant`. Adding any single rejected
    change would lose the violation.
    """
    kept: list[str] = []
    trials = 0
    progress = True
    while progress:
        progress = False
        for change in _offers(plan):
            if trials == TRIALS_MAX:
                return tuple(kept)
            trials += 1
            attempt = smaller(plan, change)
            if breaks(attempt) == invariant:
                plan, progress = attempt, True
                kept.append(change)
                break
    return tuple(kept)


def replay_command(plan: Plan, changes: tuple[str, ...] = ()) -> str:
    """Return the command that replays the plan with these changes."""
    engine = "" if plan.engine == "pbft" else f" --engine {plan.engine}"
    return f"./scripts/replay {plan.seed}{engine}" + "".join(f" --with {each}" for each in changes)
