"""Decides what the gateway does next with a payment message.

The modules in `payment` gather the facts and carry out the step. Facts may be stale by then, so
every step is safe to repeat and to race: the ledger admits one transaction per id, and the store
one message per key.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from tallystick.services.iso.messages.payment_status import (
    PENDING,
    Verdict,
)
from tallystick.services.iso.status.comparison import (
    NEITHER_PAID,
    RESOLVED_AS_UNPAID,
    Evidence,
    LostRecord,
    Match,
    Rival,
    compare_message,
    get_id_status,
)
from tallystick.services.iso.status.lookups import (
    Unknown,
    Unused,
    is_settled_payment,
)

_AWAITS_HOLDER: Final = Verdict(PENDING, None, "An earlier message with this UETR is still open.")


class Signature(Enum):
    """Whether the store has a signed transaction for the message."""

    NONE = auto()
    CURRENT = auto()
    OUTDATED = auto()
    """It was signed with a key that the gateway no longer uses."""


class Holder(Enum):
    """Which stored message has the ledger id as its key. Only that one can be paid."""

    SELF = auto()
    NONE = auto()
    UNSIGNED = auto()
    SIGNED = auto()
    ANSWERED = auto()


class PeerConflict(NamedTuple):
    """The payee's bank has refused the message, because it has another with the same identifier."""

    may_be_paid: bool
    """Whether that one may have settled although the gateway finds the id unused."""
    text: str


@dataclass(frozen=True, slots=True)
class Facts:
    """What is known about a message, given the id of its attempt."""

    evidence: Evidence
    signature: Signature = Signature.NONE
    holder: Holder = Holder.SELF
    is_later_attempt: bool = False
    obstacle: Verdict | PeerConflict | None = None
    """Why the message cannot be paid now, such as its other form or a missing approval."""


@dataclass(frozen=True, slots=True)
class Answer:
    """Report a status. Unless it is final, decide again later."""

    verdict: Verdict


@dataclass(frozen=True, slots=True)
class Refuse:
    """Use up the id with a marker, and decide again with whichever transaction gets the id."""

    verdict: Verdict


class Action(Enum):
    """The steps that have no status."""

    PAY = auto()
    """Route, deliver, sign, store and submit the payment. Decide again at any obstacle."""
    SUBMIT = auto()
    SIGN_AGAIN = auto()
    TAKE_ID = auto()
    """Make the message the id's holder, in place of the present one, if any."""


Step: TypeAlias = Answer | Refuse | Action


def decide_next_step(facts: Facts) -> Step:
    """Return the next step for a payment message."""
    step = _decide_with_id(facts) if facts.holder is Holder.SELF else _decide_without_id(facts)
    if facts.evidence.is_resolved_as_paid is None or step in (Action.SUBMIT, Action.SIGN_AGAIN):
        return step
    obstacle = facts.obstacle
    if isinstance(obstacle, Verdict) and not (obstacle.is_final or obstacle.is_unverifiable):
        return Answer(obstacle)  # its other form may still settle
    if step is Action.PAY or (isinstance(step, Answer) and step.verdict.is_unverifiable):
        return _end_resolved_message(facts.evidence)
    return step


def _end_resolved_message(evidence: Evidence) -> Step:
    """End a message whose other form is unknown. A resolution never leads to a payment."""
    verdict = compare_message(replace(evidence, lost_record=LostRecord.OTHER_FORM)).verdict
    if isinstance(evidence.lookup, Unused):
        return Refuse(verdict if evidence.is_resolved_as_paid else RESOLVED_AS_UNPAID)
    return Answer(verdict)


def _decide_with_id(facts: Facts) -> Step:
    evidence = facts.evidence
    if facts.signature is Signature.OUTDATED and isinstance(evidence.lookup, Unused):
        return Action.SIGN_AGAIN
    if facts.signature is not Signature.NONE and isinstance(evidence.lookup, Unused | Unknown):
        return Action.SUBMIT  # it expires before the ledger releases an id that was used since
    if evidence.rival or not isinstance(evidence.lookup, Unused):
        return Answer(compare_message(evidence).verdict)
    return _decide_new_payment(evidence, facts.obstacle)


def _decide_new_payment(evidence: Evidence, obstacle: Verdict | PeerConflict | None) -> Step:
    if obstacle is None:
        return Action.PAY
    if isinstance(obstacle, Verdict):
        return Refuse(obstacle) if obstacle.is_final else Answer(obstacle)
    if not obstacle.may_be_paid:  # the marker stops both messages, so AM05 would point to nothing
        return Refuse(NEITHER_PAID)
    duplicate = compare_message(replace(evidence, rival=Rival.PAYEE_BANK)).verdict
    return Refuse(replace(duplicate, text=obstacle.text))


def _decide_without_id(facts: Facts) -> Step:
    """Decide for a message that is not stored under its attempt's id.

    It is answered only once that id has a final outcome. Until then, a restored store could take it
    for the holder, and the holder could still miss its value date.
    """
    lookup, comparison = facts.evidence.lookup, compare_message(facts.evidence)
    if isinstance(lookup, Unknown):
        return Answer(comparison.verdict)
    # A message that conflicted at intake gets the first id only if that cannot be paid.
    may_take_id = facts.is_later_attempt or get_id_status(lookup).has_missed_date
    if facts.holder is Holder.NONE and may_take_id:
        return Action.TAKE_ID
    if facts.holder is Holder.UNSIGNED and comparison.match is Match.SAME:
        return Action.TAKE_ID  # the holder has taken the id of a paid message since a restore
    if is_settled_payment(lookup) and comparison.match is not Match.SAME:
        return Answer(comparison.verdict)  # the holder may never get a final status
    if facts.holder in (Holder.UNSIGNED, Holder.SIGNED):
        return Answer(_AWAITS_HOLDER)
    return Refuse(comparison.verdict) if isinstance(lookup, Unused) else Answer(comparison.verdict)
