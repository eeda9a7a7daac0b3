"""The compliance page's list of payments that an AML rule blocked on a given day, with filters and
paging.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.web.formatting import Day
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import list_payments
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import IndexedPayment, Page
from tallystick.services.database.visibility import Viewer

PAGE_SIZE: Final = 100
REASONS: Final = {
    RejectReason.CAP_PER_PAYMENT: "Per payment",
    RejectReason.ROLLING_TOTAL: "24 hours",
    RejectReason.MISSING_RULE: "No limit set",
    RejectReason.LIMIT_EXCEEDED: "Visible limit",
    RejectReason.DECLINED: "Declined",
}
"""Options of the rule filter: each reason that a rule causes, with a label that fits a phone."""
_QUERY_PARAMETERS: Final = ("reason", "bank", "after", "day", "before", "held_after", "ended_after")
"""Query parameters that the compliance page accepts."""


@dataclass(frozen=True, slots=True)
class BlockedPaymentFilters:
    """Filters and cursor for the list of blocked payments. A field that is None does not filter."""

    reason: RejectReason | None = None
    bank: int | None = None
    """The payer's bank."""
    after: LedgerPosition | None = None

    @property
    def fields(self) -> dict[str, str]:
        """The active filters as query parameters."""
        reason = {} if self.reason is None else {"reason": self.reason.code}
        return reason | ({} if self.bank is None else {"bank": str(self.bank)})

    def build_url(self, day: Day, after: LedgerPosition | None = None) -> str:
        """Return the URL of this list for `day`, starting at the beginning or after the position
        `after`.
        """
        fields = {"day": day.date.isoformat()} | self.fields
        return f"/compliance?{urlencode(fields | ({'after': str(after)} if after else {}))}#ruled"


def parse_blocked_filters(
    query: Mapping[str, str], banks: Banks
) -> tuple[BlockedPaymentFilters, list[str]]:
    """Parse the blocked payment filters. Return them with an error message for each invalid filter,
    which is ignored.
    """
    errors = [
        f"Unknown filter {name!r}. Available filters: reason, bank."
        for name in dict.fromkeys(query)
        if name not in _QUERY_PARAMETERS
    ]
    code = query.get("reason", "").strip()
    bank_text = query.get("bank", "").strip()
    cursor_text = query.get("after", "").strip()
    reasons_by_code = {option.code: option for option in REASONS}
    reason = reasons_by_code.get(code.upper())
    if code and reason is None:
        errors.append(f"Unknown rule reason {code!r}.")
    bank_ids = {str(bank.id): int(bank.id) for bank in banks}
    bank = bank_ids.get(bank_text)
    if bank_text and bank is None:
        errors.append(f"Unknown bank {bank_text!r}.")
    try:
        after = parse_position(cursor_text) if cursor_text else None
    except Refused as error:
        return BlockedPaymentFilters(reason, bank), [*errors, error.detail]
    return BlockedPaymentFilters(reason, bank, after), errors


def fetch_blocked_payments(
    snapshot: ReadSnapshot, viewer: Viewer, day: Day, filters: BlockedPaymentFilters
) -> Page[IndexedPayment]:
    """Return one page of the day's blocked payments that the viewer may see, oldest first.

    Each reason is queried separately. The page ends where the first of those queries stopped, so
    that the next page skips nothing.
    """
    query = PaymentQuery(
        after=filters.after,
        newest_first=False,
        limit=PAGE_SIZE,
        from_ms=day.from_ms,
        to_ms=day.to_ms,
        payer_bank=filters.bank,
    )
    reasons = REASONS if filters.reason is None else (filters.reason,)
    # To a customer, this list would reveal that a rule is behind the neutral reason.
    visible_reasons = () if viewer.is_customer else reasons
    pages = [
        list_payments(snapshot, viewer, replace(query, reason=reason)) for reason in visible_reasons
    ]
    matches = sorted(
        (payment for page in pages for payment in page.lines), key=lambda payment: payment.place
    )
    # The merged page is complete only up to the earliest end of any reason's page.
    page_ends = [page.next for page in pages if page.next is not None]
    if len(matches) > PAGE_SIZE:
        page_ends.append(matches[PAGE_SIZE - 1].place)
    end = min(page_ends, default=None)
    payments = tuple(payment for payment in matches if end is None or payment.place <= end)
    return Page(payments, snapshot.as_of, end)
