"""Gives each caller of `get_transaction_count` a number of his own, so that two payments are never taken for one.

On Ethereum an account's payments are counted, and two workers who are told the same count cannot both pay. Here a number is the id under which one
payment is made (docs/guides/web3.md). So none is ever given twice: it holds the time, so that it grows, and 22 random bits for workers on several machines.
Two machines that ask in the same millisecond get the same one once in four million times. Whoever then pays the same payee the same amount pays
once: what was paid under a number counts as this payment, since another worker may have taken over its job.
"""

import secrets
import threading
import time
from collections.abc import Callable
from typing import Final

RANDOM_BITS: Final = 22
"""With milliseconds since 1970 in front of them that is less than 2**63, which databases keep as a number."""
APART: Final = 1_024
"""Between two numbers of one process: whoever counts on from his own meets nobody else's."""
_lock: Final = threading.Lock()
_last = 0


def new_number(now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000) -> int:
    """A number that no other caller gets, larger than all that this process has given."""
    global _last  # noqa: PLW0603  # all providers of a process share it
    drawn = (now_ms() << RANDOM_BITS) + secrets.randbelow(1 << RANDOM_BITS)
    with _lock:
        _last = max(drawn, _last + APART)
        return _last
