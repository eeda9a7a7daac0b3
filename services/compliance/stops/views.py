"""Says in words where a stopped payment stands. Pages, commands and alerts use only this."""

from collections import Counter
from typing import Final, Literal, NamedTuple

from sqlalchemy import Connection, func, select

from tallystick.services.compliance.screening.credit_legs import NO_MESSAGE, derive_hit_id
from tallystick.services.compliance.stops.decisions import (
    Phase,
    Step,
    Transfer,
    Verdict,
    can_order_return,
)
from tallystick.services.compliance.stops.facts import UNFUNDED, Stop
from tallystick.services.compliance.stops.store import IS_UNFINISHED
from tallystick.services.database.queries.rejection_advice import describe_reason_code
from tallystick.services.database.tables.screening import STOPPED

PaymentState = Literal["stopped", "held", "released", "returning", "return_sent", "returned"]
"""The API's summary of a phase."""

REFUSED_PHASES: Final = (Phase.BLOCK_REFUSED, Phase.UNBLOCKABLE)
ALERT_PHASES: Final = (*REFUSED_PHASES, Phase.CONFLICT)
"""The phases that raise an alert until officers waive them."""

_BY_HAND: Final = (
    "A reviewer can block it with `tallystick controls block` and its reference, except on a root "
    "account."
)
_OUTSTANDING: Final = {
    Phase.IN_FLIGHT: "The payment is still pending on the ledger.",
    Phase.BLOCKING: "The amount is not blocked yet. If this persists, see the fraud service's log.",
    Phase.BLOCK_REFUSED: "The ledger refused to block the amount.",
    Phase.UNBLOCKABLE: (
        "The amount is not blocked in full, because the account lacked free funds or the payment "
        f"ended before the ledger reserved them. {_BY_HAND}"
    ),
    Phase.UNCOVERED: (
        "The money was spent before it could be blocked. The block stops the account's debits "
        "until its balance covers the amount."
    ),
    Phase.MAY_BE_RELEASED: (
        "The amount may have been released without a record, as before a restore. Ask your "
        "payment hub. If it has not booked the payment, waive this step to allow a return or a "
        "seizure. If it has, reviewers must lift the block, which records the release."
    ),
    Phase.LIFTED_BY_REVIEWERS: f"Reviewers have lifted the block, but a hit stands. {_BY_HAND}",
    Phase.NEEDS_LIFT: "Only a reviewer can lift the amount's block. Sign its release.",
    Phase.RELEASING: "The payment is not released yet.",
    Phase.RETURN_NEEDS_FUNDS: "The return needs free funds. Fund the account, or lift the block.",
    Phase.RETURNING: "The return has not settled yet.",
    Phase.CONFLICT: (
        "Money has left in a way that this case did not order, so it may have left twice. Compare "
        "the payment's returns and seizures with your payment hub's bookings before you act."
    ),
}
"""What is still missing in each phase. The other phases need nothing."""
_CANCELLING: Final = "The gateway is making sure that no earlier return can settle."
_AUTOMATIC_PHASES: Final = (Phase.IN_FLIGHT, Phase.BLOCKING, Phase.RELEASING, Phase.RETURNING)


class Description(NamedTuple):
    """What officers read about a stopped payment."""

    phase: Phase
    state: PaymentState
    status: str
    outstanding: str
    """What must still happen and why, or ""."""
    is_in_progress: bool
    """Whether `outstanding` needs only time."""
    can_return: bool


def describe(stop: Stop) -> Description:
    """Return a stopped payment's phase in words."""
    phase, facts = stop.phase, stop.facts
    outstanding = _OUTSTANDING.get(phase, "")
    if phase is Phase.IN_FLIGHT and not (stop.is_ordered and facts.verdict is Verdict.CONFIRMED):
        outstanding = ""
    elif phase is Phase.SEIZED and facts.is_incoming and facts.verdict is Verdict.CLEAR:
        outstanding = "The amount was seized, so the payment is not delivered."
    elif stop.step is Step.CANCEL_RETURN:
        outstanding = _CANCELLING
    cause = _describe_refusal(stop)
    return Description(
        phase,
        _summarize(stop),
        _describe_status(stop),
        f"{outstanding} {cause}" if outstanding and cause else outstanding,
        is_in_progress=bool(outstanding) and phase in _AUTOMATIC_PHASES and not cause,
        can_return=can_order_return(facts),
    )


def find_return_error(stop: Stop) -> str:
    """Return why officers cannot order a payment's return, or "" if they can."""
    facts = stop.facts
    if can_order_return(facts):
        return ""
    is_leaving = facts.is_released or facts.has_order or facts.transfer is not Transfer.NONE
    errors = {
        _CANCELLING: stop.step is Step.CANCEL_RETURN,
        "Only an incoming payment that is still held back can be returned.": (
            is_leaving or not facts.is_incoming
        ),
        "Confirm the hit first. A payment is not returned while a hit is undecided.": (
            facts.verdict is not Verdict.CONFIRMED
        ),
        _OUTSTANDING[Phase.MAY_BE_RELEASED]: facts.may_be_released,
        _OUTSTANDING[Phase.CONFLICT]: facts.has_other_return,
        "Only a pacs.008 or pacs.009 with a message or a unique UETR can be returned, in at most "
        "ten attempts, and never from the issuer's account.": not facts.is_returnable,
        "A seizure is prepared. Complete it, or wait until it expires.": facts.has_planned_seizure,
        "The amount was seized, so it cannot be returned.": facts.is_pooled,
        "Seize the amount first. The gateway pays a return from the bank's own account.": True,
    }
    return next(error for error, applies in errors.items() if applies)


def count_by_phase(
    connection: Connection, bank: int, *, only_incoming: bool = False
) -> Counter[str]:
    """Count a bank's unfinished payments by the phase in which the fraud service last saw them."""
    query = select(STOPPED.c.last_phase, func.count()).where(IS_UNFINISHED, STOPPED.c.bank == bank)
    if only_incoming:
        query = query.where(STOPPED.c.account != STOPPED.c.payer)
    return Counter(dict(connection.execute(query.group_by(STOPPED.c.last_phase)).all()))


def _summarize(stop: Stop) -> PaymentState:
    facts = stop.facts
    if facts.is_incoming and facts.transfer is not Transfer.NONE:
        return "returned" if facts.transfer is Transfer.SETTLED else "return_sent"
    if facts.is_released:
        return "released"
    if stop.phase in (Phase.RETURNING, Phase.RETURN_NEEDS_FUNDS):
        return "returning"
    return "held" if facts.is_incoming else "stopped"


def _describe_status(stop: Stop) -> str:
    facts, state = stop.facts, _summarize(stop)
    if state == "released" and facts.is_manual and facts.verdict is not Verdict.CLEAR:
        return "Released, but a hit stands. Book nothing that you have not booked already."
    if state == "released" and facts.is_manual and facts.seized_minor:
        return "A part was seized, and the rest is released. Book that rest by hand."
    if state == "released" and facts.is_manual:
        return "Released without a message. Credit it by hand, unless it is already credited."
    if state == "released":
        return (
            "Released." if facts.is_incoming else "Released, so the payer may have been refunded."
        )
    if state == "returned":
        return "Returned to the payer."
    if stop.step is Step.CANCEL_RETURN:
        return "Its return is being cancelled, because no order for it is in force."
    if state in ("returning", "return_sent"):
        return "Being returned to the payer."
    if facts.is_seized_in_full:
        return "Seized."
    if state == "stopped":
        return "Stopped."
    if stop.payment.return_message is not None:
        return "Held back again, because its return has failed. The return's pacs.002 says why."
    if derive_hit_id(NO_MESSAGE, stop.payment.digest) in stop.hits:
        return "Your reports show it as unapplied. Credit no customer before it is released."
    if not stop.has_message:
        return (
            "The payment came without a message, so only its accounts were screened, and your "
            "payment hub may already have credited it."
        )
    return "Held back from your payment hub."


def _describe_refusal(stop: Stop) -> str:
    """Return why the step of the current phase has failed, or ""."""
    refusal = stop.payment.refusal
    if not refusal:
        return ""
    if stop.phase not in REFUSED_PHASES:
        is_retried = stop.step is Step.LIFT or (
            stop.step is Step.RETURN and not stop.facts.is_short
        )
        return (
            f"The last attempt was refused. {describe_reason_code(refusal)}" if is_retried else ""
        )
    if refusal != UNFUNDED:
        return describe_reason_code(refusal)
    cause = "The account lacks the funds."
    if stop.facts.is_incoming:
        cause = "The money was spent before it could be blocked."
    return f"{cause} The fraud service blocks it once the account has enough free funds."
