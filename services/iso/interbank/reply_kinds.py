"""Decodes the replies on which a sending gateway acts, beyond their reason codes.

Released gateways refuse new fields and take every code as final, so these replies are encoded in
the text field. The constants here are a wire format: they never change, and only this module
compares them.
"""

from enum import Enum, auto
from typing import Final

from tallystick.services.iso.interbank.envelope import RejectedMessage

AWAITS_ANSWER: Final = "the offer is stored and awaits its answer"
OFFER_DEFERRED: Final = "the offer is not stored; send it again"


class ReplyKind(Enum):
    """What a gateway means by not acknowledging a message."""

    OFFER_STORED = auto()
    OFFER_DEFERRED = auto()
    OTHER = auto()


def decode_reply_kind(reply: RejectedMessage) -> ReplyKind:
    """Return the kind of another gateway's reply."""
    if reply.sentence == AWAITS_ANSWER:
        return ReplyKind.OFFER_STORED
    if reply.sentence == OFFER_DEFERRED:
        return ReplyKind.OFFER_DEFERRED
    return ReplyKind.OTHER
