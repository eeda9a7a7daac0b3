"""The states of a received offer, and the one function that changes them. It does no I/O.

    OFFERED ──► ACCEPTED ──► WITHHELD ──► SETTLED
     │   └────► REFUSED ───► REJECTED
     └──► UNPROVEN ──► ACCEPTED

These are the usual paths. The ledger decides the outcome, so it can end any open offer. The state
is derived from the row's columns, so the rows that release 0.5.0 stored have one too.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple, assert_never

from tallystick.services.iso.messages.instant_terms import can_answer
from tallystick.services.iso.messages.payment_status import REJECTED, SETTLED
from tallystick.services.iso.store.interbank_store import Key

WITHOUT_POSTING: Final = "ACWP"
"""The status of a payment that has settled, but must not be credited yet."""


class OfferState(Enum):
    """How far an offer has progressed."""

    OFFERED = auto()
    """The hub has not answered."""
    ACCEPTED = auto()
    REFUSED = auto()
    WITHHELD = auto()
    """The payment has settled, and screening withholds its message."""
    SETTLED = auto()
    REJECTED = auto()
    UNPROVEN = auto()
    """It has ended without an answer on record. Only a proof of its acceptance reopens it."""
    CLOSED = auto()
    """It has ended, and will never get a final status."""


class Offer(NamedTuple):
    """A row of `interbank_tables.OFFERS`."""

    key: Key
    uetr: str
    deadline_ms: int
    answered_ms: int | None = None
    refusal: str | None = None
    status: str | None = None
    ended_ms: int | None = None
    indexed_height: int = 0

    @property
    def state(self) -> OfferState:
        """The state that the columns encode."""
        if self.status == SETTLED:
            return OfferState.SETTLED
        if self.status == REJECTED:
            return OfferState.REJECTED
        if self.answered_ms is None and not (self.refusal or self.status):
            return OfferState.OFFERED if self.ended_ms is None else OfferState.UNPROVEN
        if self.ended_ms is not None:
            return OfferState.CLOSED
        if self.status == WITHOUT_POSTING:
            return OfferState.WITHHELD
        return OfferState.REFUSED if self.refusal else OfferState.ACCEPTED

    @property
    def is_unanswered(self) -> bool:
        """Whether nothing is on record, so that a payment needs proof of its acceptance."""
        return self.state in (OfferState.OFFERED, OfferState.UNPROVEN)

    @property
    def has_ended_without_status(self) -> bool:
        """Whether it has ended with nothing to report to the hub, not even ACWP."""
        return self.state in (OfferState.UNPROVEN, OfferState.CLOSED) and self.status is None

    @property
    def was_accepted(self) -> bool:
        """Whether the hub has accepted the offer, whatever followed."""
        return self.answered_ms is not None and not self.refusal

    @property
    def forbids_payment(self) -> bool:
        """Whether the hub has refused the offer, or was notified that it has failed."""
        return bool(self.refusal) or self.state is OfferState.REJECTED


@dataclass(frozen=True, slots=True)
class HubAnswer:
    """The hub accepts the offer, or refuses it with a reason code."""

    refusal: str | None


@dataclass(frozen=True, slots=True)
class AcceptanceProof:
    """The payer's bank shows this gateway's acknowledgement of an acceptance that is lost."""

    accepted_ms: int


class OfferOutcome(Enum):
    """What the books and the store show about an offer's payment."""

    DELIVERED = auto()
    WITHHELD = auto()
    UNPAID = auto()
    """A block after the deadline exists, and the payment was not made as offered."""
    PAID_WITHOUT_ANSWER = auto()
    UNDELIVERABLE = auto()
    """Its message is erased, or officers have returned it."""


OfferEvent = HubAnswer | AcceptanceProof | OfferOutcome

_UNDECIDED: Final = OfferState.OFFERED, OfferState.ACCEPTED, OfferState.REFUSED
_OPEN: Final = *_UNDECIDED, OfferState.WITHHELD


def advance_offer(offer: Offer, event: OfferEvent, now_ms: int) -> Offer | None:
    """Return the offer after an event, or None if the event does not apply in its state."""
    state = offer.state
    match event:
        case HubAnswer(refusal):
            if state is OfferState.OFFERED and can_answer(offer.deadline_ms, now_ms):
                return offer._replace(answered_ms=now_ms, refusal=refusal)
        case AcceptanceProof(accepted_ms):
            if offer.is_unanswered and accepted_ms <= offer.deadline_ms:
                return offer._replace(answered_ms=accepted_ms, ended_ms=None)
        case OfferOutcome.PAID_WITHOUT_ANSWER:
            if offer.is_unanswered:
                return offer._replace(ended_ms=now_ms)
        case OfferOutcome.WITHHELD:
            if state in _UNDECIDED:
                return offer._replace(status=WITHOUT_POSTING)
        case OfferOutcome.UNPAID:
            if state in _UNDECIDED:
                return offer._replace(status=REJECTED, ended_ms=now_ms)
        case OfferOutcome.DELIVERED:
            if state in _OPEN:
                return offer._replace(status=SETTLED, ended_ms=now_ms)
        case OfferOutcome.UNDELIVERABLE:
            if state in _OPEN:
                return offer._replace(ended_ms=now_ms)
        case _:
            assert_never(event)
    return None


def rebuild_paid_offer(offer: Offer, paid_ms: int, accepted_ms: int | None, now_ms: int) -> Offer:
    """Return the initial state of a lost offer that was paid: REJECTED if the payment was late,
    ACCEPTED with a proof of a timely acceptance, and otherwise CLOSED.
    """
    if paid_ms > offer.deadline_ms:
        return offer._replace(answered_ms=accepted_ms or now_ms, status=REJECTED, ended_ms=now_ms)
    if accepted_ms and (accepted := advance_offer(offer, AcceptanceProof(accepted_ms), now_ms)):
        return accepted
    return offer._replace(refusal="MS03", ended_ms=now_ms)
