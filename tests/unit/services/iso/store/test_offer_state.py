"""Every sequence of events leaves an offer with one answer and at most one final status."""

import pytest

from tallystick.services.iso.messages.instant_terms import ANSWER_MARGIN_MS
from tallystick.services.iso.store.interbank_store import Key, Side
from tallystick.services.iso.store.offer_state import (
    AcceptanceProof,
    HubAnswer,
    Offer,
    OfferOutcome,
    advance_offer,
)

NEW = Offer(Key(Side.RECEIVED, 1, bytes(32)), "", deadline_ms=8_000)
EVENTS = HubAnswer(None), HubAnswer("AC04"), AcceptanceProof(1), *OfferOutcome


def test_reachable_transitions_keep_the_first_answer_and_the_final_status():
    offers, successors = [NEW], {}
    for offer in offers:
        states = successors.setdefault(offer.state.name, set())
        for advanced in filter(None, (advance_offer(offer, event, 2) for event in EVENTS)):
            states.add(advanced.state.name)
            if not offer.is_unanswered:
                assert advanced.answered_ms == offer.answered_ms
                assert advanced.refusal == offer.refusal
            if advanced not in offers:
                offers.append(advanced)
    outcomes = {"WITHHELD", "SETTLED", "REJECTED"}
    assert successors == {
        "OFFERED": {"ACCEPTED", "REFUSED", "UNPROVEN", *outcomes},
        "ACCEPTED": {"CLOSED", *outcomes},
        "REFUSED": {"CLOSED", *outcomes},
        "WITHHELD": {"SETTLED", "CLOSED"},
        "UNPROVEN": {"ACCEPTED", "UNPROVEN"},
        "SETTLED": set(),
        "REJECTED": set(),
        "CLOSED": set(),
    }


@pytest.mark.parametrize("late_ms", [0, 1])
def test_late_answer_or_proof_changes_nothing(late_ms):
    time_ms = NEW.deadline_ms + late_ms
    answered = advance_offer(NEW, HubAnswer(None), time_ms - ANSWER_MARGIN_MS)
    proven = advance_offer(NEW, AcceptanceProof(time_ms), time_ms)
    assert (answered is None, proven is None) == (late_ms > 0, late_ms > 0)
