"""Decides whether the hub may refund a payment that has failed.

RJCT then says both that the payment will never settle, which `comparison` has proven, and that the
customer may have the money back. `screening.refund_gate` gathers the facts.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import CustomerTransfer
from tallystick.services.iso.messages.payment_status import (
    BLOCKED,
    COVERED,
    DUPLICATE_UETR,
    HELD,
    NEEDS_COVER,
    PENDING,
    REJECTED,
    Verdict,
)

_AWAITS_GAP: Final = Verdict(
    PENDING,
    None,
    "The payment's status awaits a check, because the bank's books have a gap.",
    is_waiting=True,
    is_unverifiable=True,
)


class Screening(NamedTuple):
    """What screening and officers have found about a payment and its earlier attempts."""

    is_screened: bool
    """Whether its names have a result. At a bank without lists, they need none."""
    has_open_hit: bool = False
    has_confirmed_hit: bool = False
    """One that is confirmed no longer counts once reviewers lift the payment's block."""
    is_seized: bool = False
    has_lost_hit: bool = False
    """Whether the ledger blocks its amount, and no hit on that transaction is on record."""
    is_in_gap: bool = False
    """Whether a gap in the books may hide a block or a seizure of its amount."""
    is_blocked: bool = False
    """Whether the ledger still blocks its amount, which reviewers could then seize."""
    unreleased: Sequence[bytes] = ()
    """The references of its stopped amounts, whose release must be recorded before RJCT."""

    @property
    def is_stopped(self) -> bool:
        """Whether no further screening can allow a refund."""
        return self.has_open_hit or self.has_confirmed_hit or self.is_seized

    @property
    def awaits_officers(self) -> bool:
        """Whether only a decision on a hit or a block can allow a refund."""
        return self.is_stopped or self.has_lost_hit or self.is_blocked


def decide_refund(rejection: Verdict, screening: Screening, is_instant: bool) -> Verdict:
    """Return the status to report for a payment that has failed: RJCT, BLCK or PDNG."""
    if screening.is_screened and not screening.is_stopped:
        if screening.has_lost_hit:
            return Verdict(BLOCKED, rejection=rejection)
        if screening.is_blocked:
            return Verdict(BLOCKED, rejection=rejection) if is_instant else HELD
        if screening.is_in_gap and is_instant:
            return Verdict(BLOCKED, rejection=rejection, is_unverifiable=True)
        return _AWAITS_GAP if screening.is_in_gap else rejection
    if is_instant or screening.has_confirmed_hit or screening.is_seized:
        return Verdict(BLOCKED, rejection=rejection)
    return HELD


def refuses_only_message(verdict: Verdict) -> bool:
    """Return whether another message may move a rejected one's money, so that it gets no status."""
    return verdict.status == REJECTED and verdict.reason in (DUPLICATE_UETR, COVERED)


def implies_refund(verdict: Verdict) -> bool:
    """Return whether a status must pass `decide_refund` before the hub gets it."""
    return verdict.status == REJECTED and not refuses_only_message(verdict)


def needs_cover(message: Message | None) -> bool:
    """Return whether a message is a pacs.008 that a covering pacs.009 settles."""
    content = None if message is None else message.content
    return isinstance(content, CustomerTransfer) and content.settlement_method == "COVE"


def apply_cover_rule(verdict: Verdict, message: Message) -> Verdict:
    """Give a rejection the reason AG03 if, and only if, a cover may still settle its payment."""
    if implies_refund(verdict) and needs_cover(message):
        return NEEDS_COVER
    if verdict.reason == COVERED and not needs_cover(message):  # the payee's bank chose the code
        return replace(verdict, reason="NARR")
    return verdict
