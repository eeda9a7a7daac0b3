"""Decides which part of a frame's time is not charged to its sender's share of the event loop."""

from typing import Final

from tallystick.network.wire.frames import Channel

WRITE_CREDIT_BYTES: Final = 1_024
"""What a write counts for. It covers a small frame during which a block or a batch became due."""


def compute_useful_fraction(frame: bytes, useful_bytes: int) -> float:
    """Return a number from 0 to 1. Transactions count individually, so that one new transaction
    does not excuse the junk around it. Any other message is used as a whole or not at all.
    """
    if not useful_bytes:
        return 0
    return min(1, useful_bytes / len(frame)) if frame[0] == Channel.BODIES else 1
