"""Groups a batch of messages by their next steps, so that each step is carried out in bulk."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeAlias, assert_never

from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.payment_routes import PaymentWithRow, StatusesByMessage
from tallystick.services.iso.status.comparison import Evidence, Rival
from tallystick.services.iso.status.lookups import Unused
from tallystick.services.iso.status.next_step import (
    Action,
    Answer,
    Facts,
    PeerConflict,
    Refuse,
    decide_next_step,
)

Obstructed: TypeAlias = tuple[PaymentWithRow, Verdict | PeerConflict | Rival]
"""A message whose id was found unused, and what has stopped its payment since."""


class StepPlan(NamedTuple):
    """The messages of a batch, by step."""

    answers: StatusesByMessage
    refusals: list[tuple[PaymentWithRow, Verdict]]
    actions: dict[Action, list[PaymentWithRow]]


def plan_steps(payments: Sequence[PaymentWithRow], facts: Mapping[int, Facts]) -> StepPlan:
    """Decide the next step of each message, given the facts by message number."""
    plan = StepPlan({}, [], {action: [] for action in Action})
    for payment in payments:
        number = payment[0].number
        match step := decide_next_step(facts[number]):
            case Answer():
                plan.answers[number] = step.verdict
            case Refuse():
                plan.refusals.append((payment, step.verdict))
            case Action():
                plan.actions[step].append(payment)
            case _:
                assert_never(step)
    return plan


def plan_steps_after_obstacles(payments: Sequence[Obstructed]) -> StepPlan:
    """Decide again for messages that cannot be paid. Each gets an answer or a refusal."""
    facts = {}
    for (row, _), cause in payments:
        evidence = Evidence(Unused(), is_resolved_as_paid=row.is_resolved_as_paid)
        if isinstance(cause, Rival):
            facts[row.number] = Facts(replace(evidence, rival=cause))
        else:
            facts[row.number] = Facts(evidence, obstacle=cause)
    return plan_steps([payment for payment, _ in payments], facts)
