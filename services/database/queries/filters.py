"""The filters, sort order and cursor of a payment or history query.

A filter that is None matches everything. Visibility rules and query execution are in other modules.
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from tallystick.network.proofs.payment_details import to_payment_id
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.errors import bad_request_error
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.markers import MarkerFilter
from tallystick.services.database.view_models import Page

LIMIT_MAX: Final = 200
"""Maximum number of lines per page."""


def check_page_size(limit: int, limit_max: int = LIMIT_MAX) -> None:
    """Raise `Refused(BAD_REQUEST)` if a page size is out of range."""
    if not 1 <= limit <= limit_max:
        raise bad_request_error(f"limit must be between 1 and {limit_max}.")


class ListView(StrEnum):
    """Which of the ledger's outcomes a list has."""

    ALL = "all"
    """For programs, which must see every position."""
    PAYMENTS = "payments"
    """Transactions that move money. A pending payment that has ended has only its final outcome."""
    ADMINISTRATIVE = "administrative"
    """All other transactions, except attestations."""
    ATTESTATIONS = "attestations"


@dataclass(frozen=True, slots=True)
class PaymentQuery:
    """The filters and paging options of a payment query.

    Raises `Refused(BAD_REQUEST)` if a value is out of range.
    """

    after: LedgerPosition | None = None
    """Match only payments after this position. Streams resume from here."""
    before: LedgerPosition | None = None
    """Match only payments before this position. Newest-first pages continue from here."""
    newest_first: bool = True
    limit: int = 50
    asset: str | None = None
    """An asset code, such as USD."""
    other: bytes | int | None = None
    """The counterparty: an account (20 bytes) or a bank's id. A ledger-wide search matches either
    side.
    """
    amount_min: int | None = None
    """Minimum requested amount, in minor units."""
    amount_max: int | None = None
    from_ms: int | None = None
    """Inclusive lower bound on the block time."""
    to_ms: int | None = None
    """Exclusive upper bound on the block time, such as the start of the next day."""
    status: Status | None = None
    reason: RejectReason | None = None
    issues: bool = False
    """Match only issuances."""
    id: bytes | str | None = None
    """A 32-byte id, or the text that the payer supplied: a reference, a UETR or hex digits.

    Text also matches the end-to-end id and the reference in the viewer's ISO 20022 messages.
    """
    payer_bank: int | None = None
    """Match only payments sent by this bank's accounts."""
    markers: MarkerFilter = MarkerFilter.ALL
    view: ListView = ListView.ALL

    def __post_init__(self) -> None:
        if not 1 <= self.limit <= LIMIT_MAX:
            raise bad_request_error(f"limit must be between 1 and {LIMIT_MAX}, not {self.limit}.")
        for name in ("amount_min", "amount_max"):
            amount = getattr(self, name)
            if amount is not None and not 0 <= amount <= AMOUNT_MINOR_MAX:
                raise bad_request_error(f"{name} is negative or larger than the maximum amount.")
        if isinstance(self.other, bytes) and len(self.other) != 20:
            raise bad_request_error("The counterparty's account id must be 20 bytes long.")

    @property
    def id_bytes(self) -> PaymentId | None:
        """The id in its ledger form. Raises `Refused(BAD_FIELD)` if the text is not a valid id."""
        return None if self.id is None else to_payment_id(self.id)

    @property
    def is_unsettled(self) -> bool:
        """Whether the query matches only payments that did not settle."""
        return self.reason is not None or self.status not in (None, Status.SETTLED)

    def next(self, page: Page[Any]) -> "PaymentQuery | None":
        """Return the query for the page after `page`, or None if there are no more results.

        This also continues a search that stopped at its scan limit.
        """
        cursor = page.next or page.searched_to
        if cursor is None:
            return None
        return replace(self, before=cursor) if self.newest_first else replace(self, after=cursor)
