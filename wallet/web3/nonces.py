"""Generates a unique nonce for each `get_transaction_count` call, so that two payments are never
mistaken for one.

On Ethereum, nonces are sequential, and two workers that get the same one cannot both pay. Here a
nonce is the payment's idempotency key, so it must not be handed out twice. It combines a timestamp,
which makes it increase, with 22 random bits for workers on different machines.

Two machines that ask in the same millisecond collide once in four million times. If both then pay
the same amount to the same payee, only one payment is made: a repeated nonce counts as a retry,
because another worker may have taken over the job.
"""

import secrets
import threading
from collections.abc import Callable
from typing import Final

from tallystick.common.clock import unix_ms

RANDOM_BITS: Final = 22
"""Random bits in a nonce. With a millisecond timestamp in front, the nonce is below 2**63 and fits
a database integer.
"""
NONCE_GAP: Final = 1_024
"""Minimum gap between the nonces of one process, so that a caller can increment its nonce without
reaching another caller's.
"""
_lock: Final = threading.Lock()
_last = 0


def new_nonce(now_ms: Callable[[], int] = unix_ms) -> int:
    """Return a unique nonce that is larger than any that this process has returned before."""
    global _last  # noqa: PLW0603  # all providers of a process share it
    candidate = (now_ms() << RANDOM_BITS) + secrets.randbelow(1 << RANDOM_BITS)
    with _lock:
        _last = max(candidate, _last + NONCE_GAP)
        return _last
