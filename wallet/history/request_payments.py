"""The books service's response about the payments of one payment request."""

from dataclasses import dataclass
from typing import Any

from msgspec import Struct

from tallystick.network.proofs.history_entries import Minor, PlaceText
from tallystick.wallet.history.entries import AsOfResponse, Entry
from tallystick.wallet.transport.responses import Text


class ProcessingResponse(Struct, frozen=True):
    """A payment that is ordered but not final. The payee gets no receipt for it."""

    asset: Text
    amount_minor: Minor


class RequestPaymentsResponse(Struct, frozen=True):
    """One page of the books service's response that lists the payments for a payment request."""

    lines: tuple[dict[str, Any], ...]
    processing: tuple[ProcessingResponse, ...]
    as_of: AsOfResponse
    next: PlaceText | None = None


@dataclass(frozen=True, slots=True)
class RequestPayments:
    """All payments for a request, as of one block."""

    entries: tuple[Entry, ...]
    """Settled payments, oldest first."""
    processing: tuple[ProcessingResponse, ...]
    as_of: AsOfResponse
