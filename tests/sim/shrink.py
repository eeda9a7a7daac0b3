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

NETWORK_FAULTS = ("loss", "duplication", "reorder")

TRIALS_MAX = 40
"""The maximum number of runs per shrink, which limits it to a few minutes."""


def apply_change(plan: Plan, change: str) -> Plan:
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
            return replace(plan, faults=tuple(fault for fault in plan.faults if fault != value))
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


def apply_changes(plan: Plan, changes: tuple[str, ...]) -> Plan:
    for change in changes:
        plan = apply_change(plan, change)
    return plan


def _with_members(plan: Plan, members: int) -> Plan:
    """Return the plan with fewer validators, keeping as many of the remaining Byzantine ones as the
    network tolerates.
    """
    reduced = replace(plan, members=members)
    remaining = [node for node in sorted(plan.hostile) if node < members]
    return replace(
        reduced, hostile={node: plan.hostile[node] for node in remaining[: reduced.faults_max]}
    )


def _candidate_changes(plan: Plan) -> Iterator[str]:
    """Yield the candidate changes, largest first."""
    if plan.hostile:
        yield "no-hostile"
    if plan.upkeep is not None:
        yield "no-upkeep"
    yield from (f"changes={count}" for count in range(len(plan.changes)))
    yield from (f"without={fault}" for fault in plan.faults)
    members_min = 4 if plan.engine == "pbft" else 3
    if plan.members > members_min:
        yield f"members={members_min}"
    for divisor in (4, 2):
        if plan.chaos_ms // divisor >= 500:
            yield f"chaos={plan.chaos_ms // divisor}"
    if plan.observer:
        yield "no-observer"
    if plan.bad_share:
        yield "no-bad"
    for name in NETWORK_FAULTS:
        if getattr(plan.weather, name):
            yield f"no-{name}"


def _find_violation(plan: Plan) -> str | None:
    """Return the invariant that the plan violates, or None."""
    violation = run_seed(plan.seed, plan=plan).violation
    return None if violation is None else violation.invariant


def shrink(
    plan: Plan, invariant: str, find_violation: Callable[[Plan], str | None] = _find_violation
) -> tuple[str, ...]:
    """Return changes under which the plan still violates `invariant`. Adding any single rejected
    change would lose the violation.
    """
    applied: list[str] = []
    trials = 0
    progress = True
    while progress:
        progress = False
        for change in _candidate_changes(plan):
            if trials == TRIALS_MAX:
                return tuple(applied)
            trials += 1
            candidate = apply_change(plan, change)
            if find_violation(candidate) == invariant:
                plan, progress = candidate, True
                applied.append(change)
                break
    return tuple(applied)


def replay_command(plan: Plan, changes: tuple[str, ...] = ()) -> str:
    """Return the command that replays the plan with these changes."""
    engine = "" if plan.engine == "pbft" else f" --engine {plan.engine}"
    return f"./scripts/replay {plan.seed}{engine} --level {plan.level}" + "".join(
        f" --with {change}" for change in changes
    )
