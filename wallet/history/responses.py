"""The books service's responses about payment requests, pending instructions and returns."""

from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple

from msgspec import Meta, Struct

from tallystick.network.proofs.history_entries import Minor, Party, PlaceText
from tallystick.network.wire.transactions import Instruction
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import AsOfResponse, Entry
from tallystick.wallet.transport.responses import HexText, Text

_Minor = Annotated[str, Meta(pattern=r"\A[0-9]{1,30}\Z")]


class ReturnedAmountResponse(Struct, frozen=True):
    """How much of an incoming payment was sent back to the payer: the settled and the pending
    amount, in minor units.
    """

    settled_minor: _Minor
    pending_minor: _Minor


class PendingResponse(Struct, frozen=True):
    """The identifiers of an authorization or deal. Everything else comes from its receipt."""

    payer: Party
    id: HexText
    digest: HexText


class PendingPageResponse(Struct, frozen=True):
    pending: tuple[PendingResponse, ...]
    as_of: AsOfResponse
    next: PlaceText | None = None


class PendingInstructions(NamedTuple):
    """Pending instructions, each with its verified interim outcome, oldest first."""

    instructions: tuple[tuple[Interim, Instruction], ...]
    time_ms: int
    """The ledger time as of which the list is complete."""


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
