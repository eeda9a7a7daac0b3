"""The books service's list of an account's pending authorizations and deals.

The wallet reads only the identifiers from it. Everything else comes from verified receipts.
"""

from typing import NamedTuple

from msgspec import Struct

from tallystick.network.proofs.history_entries import Party, PlaceText
from tallystick.network.wire.transactions import Instruction
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import AsOfResponse
from tallystick.wallet.transport.responses import HexText


class PendingResponse(Struct, frozen=True):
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
