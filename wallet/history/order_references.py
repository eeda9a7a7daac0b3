"""Caches an application's payment requests, so that each incoming payment can carry its order
reference.

The ledger and the books service store only commitments. The application's database decides whether
an order is paid; see `PaymentRequest.verdict`.
"""

from dataclasses import replace
from typing import Final

from tallystick.common.bounded_cache import BoundedCache
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.history.entries import Entry

ORDERS_MAX: Final = 100_000
"""Maximum number of cached requests, about 60 MB. The oldest are evicted first; their payments
still carry the commitment.
"""


class Orders:
    """One wallet's payment requests, indexed by commitment."""

    def __init__(self) -> None:
        self._known: BoundedCache[bytes, PaymentRequest] = BoundedCache(limit=ORDERS_MAX)

    def add(self, request: PaymentRequest) -> None:
        """Add a payment request to the cache, and evict the oldest one if the cache is full."""
        self._known.put(request.commitment, request)

    def find(self, commitment: bytes) -> PaymentRequest | None:
        """Return the cached payment request with this commitment, or None."""
        return self._known.get(commitment)

    def named(self, entry: Entry) -> Entry:
        """Return the entry with `order` set to its payment request's reference, if that request is
        cached.
        """
        found = self._known.get(entry.request) if entry.request else None
        return entry if found is None else replace(entry, order=found.reference)
