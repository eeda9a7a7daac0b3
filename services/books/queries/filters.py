"""What somebody wants to see of a history: where to begin, which way to go, and what to leave out.

A field that is None leaves nothing out. Not here: who may see it (`seeing`), how it is found (`index_scan`).
"""

from dataclasses import dataclass, replace
from typing import Any, Final

from tallystick.network.proofs.payment_details import id_of
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place
from tallystick.services.books.view_models import Page

LIMIT_MAX: Final = 200
"""Lines on one page."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """The filters of one question, and where its page begins. `Refused(BAD_REQUEST)` if no payment could ever fit."""

    after: Place | None = None
    """Only what stands behind this place: where a stream goes on."""
    before: Place | None = None
    """Only what stands in front of this place: where a page with the newest first goes on."""
    newest_first: bool = True
    limit: int = 50
    asset: str | None = None
    """A code, such as USD."""
    other: bytes | int | None = None
    """The counterparty: an account (20 bytes) or a bank's number. In a search over everything, either side."""
    amount_min: int | None = None
    """Minor units, of what the payment was about."""
    amount_max: int | None = None
    from_ms: int | None = None
    """Block time, this moment included."""
    to_ms: int | None = None
    """Block time, this moment left out: the next day's beginning, say."""
    status: Status | None = None
    reason: RejectReason | None = None
    issues: bool = False
    """Only new money."""
    id: bytes | str | None = None
    """32 bytes, or the text that the payer gave: a reference, a UETR, hex digits."""
    payer_bank: int | None = None
    """Only what accounts of this bank have sent."""

    def __post_init__(self) -> None:
        if not 1 <= self.limit <= LIMIT_MAX:
            _refuse(f"limit is {self.limit}, not 1 to {LIMIT_MAX}.")
        for name in ("amount_min", "amount_max"):
            amount = getattr(self, name)
            if amount is not None and not 0 <= amount <= AMOUNT_MINOR_MAX:
                _refuse(f"{name} is not an amount.")
        if isinstance(self.other, bytes) and len(self.other) != 20:
            _refuse("An account has 20 bytes.")

    @property
    def id_bytes(self) -> PaymentId | None:
        """The id as it stands on the ledger. `Refused(BAD_FIELD)` for text that nobody can have used."""
        return None if self.id is None else id_of(self.id)

    @property
    def is_unsettled(self) -> bool:
        """Whether only payments are wanted that did not settle."""
        return self.reason is not None or self.status not in (None, Status.SETTLED)

    def next(self, page: Page[Any]) -> "Wanted | None":
        """What to ask for after this page: more of the same, or the rest of a search that went as far as one answer may. None:
        that was all."""
        place = page.next or page.searched_to
        if place is None:
            return None
        return replace(self, before=place) if self.newest_first else replace(self, after=place)


def _refuse(sentence: str) -> None:
    raise Refused(RejectReason.BAD_REQUEST, sentence)
