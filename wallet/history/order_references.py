"""Remembers which requests an app has made or named, so that each payment comes with the order's own reference.

The ledger and the books hold commitments only. Not here: whether the order is paid, which the app's database decides (`PaymentRequest.verdict`).
"""

from collections import OrderedDict
from dataclasses import replace
from typing import Final

from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.history.entries import Entry

ORDERS_MAX: Final = 100_000
"""Requests that are remembered, about 60 MB; the oldest go first. Their payments still carry the commitment."""


class Orders:
    """The requests of one wallet, by their commitment."""

    def __init__(self) -> None:
        self._known: OrderedDict[bytes, PaymentRequest] = OrderedDict()

    def add(self, request: PaymentRequest) -> None:
        """Know this request from now on."""
        self._known[request.commitment] = request
        if len(self._known) > ORDERS_MAX:
            self._known.popitem(last=False)

    def find(self, commitment: bytes) -> PaymentRequest | None:
        """The request of this commitment, None if it is not known here."""
        return self._known.get(commitment)

    def named(self, entry: Entry) -> Entry:
        """The entry with its order's reference, if the request is known."""
        found = self._known.get(entry.request) if entry.request else None
        return entry if found is None else replace(entry, order=found.reference)
