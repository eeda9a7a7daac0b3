"""Tells the steps that a case is waiting for from those that need an officer."""

from typing import Final, NamedTuple

from tallystick.services.compliance.cases.store import EventKind
from tallystick.services.compliance.cases.views import CaseFile
from tallystick.services.compliance.stops.decisions import Phase

WAIT_MS_MAX: Final = 5 * 60_000
"""After this long, a step counts as stuck, so that an outage cannot keep a case open."""
_STARTING_EVENTS: Final = (
    EventKind.OPENED,
    EventKind.ALERT,
    EventKind.HIT_CLEARED,
    EventKind.HIT_CONFIRMED,
    EventKind.RETURN_ORDERED,
)


class Progress(NamedTuple):
    """A case's outstanding steps, each as the reference of a payment or the id of a hit."""

    awaited: list[str]
    stuck: list[str]


def assess_progress(case: CaseFile, now_ms: int) -> Progress:
    """Sort the outstanding blocks, releases, returns and freezes of a case."""
    is_recent = any(
        event.kind in _STARTING_EVENTS and now_ms - event.time_ms <= WAIT_MS_MAX
        for event in case.history
    )
    steps = {
        payment.reference: payment.is_in_progress
        for payment in case.stopped_payments
        if payment.outstanding and not payment.is_waived and payment.phase is not Phase.NEEDS_LIFT
    }
    for hit in case.hits:
        if hit.state == "confirmed" and hit.unfrozen and hit.freeze_state != "declined":
            steps[hit.id] = hit.freeze_state == "due" and not hit.freeze_refusal
    awaited = [step for step, is_in_progress in steps.items() if is_in_progress and is_recent]
    return Progress(awaited, [step for step in steps if step not in awaited])
