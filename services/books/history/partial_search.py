"""Searches payments by partial text: words from a reference, an end-to-end id or a name, or an
abbreviated id or UETR as shown in lists.

References and names are encrypted and have no substring index. The search therefore scans payments,
newest first, and reports how far it got.
"""

import re
from collections.abc import Callable
from typing import Final

from tallystick.services.books.database.cursor import LedgerPosition
from tallystick.services.books.database.markers import MarkerFilter
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import IndexedPayment
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.filters import LIMIT_MAX, PaymentQuery
from tallystick.services.books.queries.payments import list_payments
from tallystick.services.books.web.formatting import extract_uetr
from tallystick.services.personal_data.identifiers import fold_text

PAGES_SCANNED_MAX: Final = 10
"""Pages scanned per request, for a total of up to 2,000 payments."""
BYTES_MIN: Final = 3
"""Minimum length of the search text in UTF-8: three Latin letters or one Chinese character. Shorter
text would match almost everything.
"""

_ABBREVIATED_ID: Final = re.compile(r"(?:0x)?([0-9a-f]{6,})(?:\.\.\.([0-9a-f]*))?")
"""Matches an abbreviated id such as `c24cb4…65b5` after normalization, or just its prefix."""


def search_partial_matches(
    snapshot: ReadSnapshot, viewer: Viewer, text: str, before: LedgerPosition | None, limit: int
) -> tuple[tuple[IndexedPayment, ...], LedgerPosition | None]:
    """Return up to `limit` payments that contain `text`, and the position at which the scan stopped
    (None if it covered all payments).
    """
    search_text = fold_text(text)
    if len(search_text.encode()) < BYTES_MIN:
        return (), None
    is_match = _build_matcher(search_text)
    matches = list[IndexedPayment]()
    for _ in range(PAGES_SCANNED_MAX):
        query = PaymentQuery(before=before, limit=LIMIT_MAX, markers=MarkerFilter.REJECTIONS)
        page = list_payments(snapshot, viewer, query)
        matches += filter(is_match, page.lines)
        if len(matches) > limit:
            return tuple(matches[:limit]), matches[limit - 1].place
        before = page.next or page.searched_to
        if before is None:
            break
    return tuple(matches), before


def _build_matcher(search_text: str) -> Callable[[IndexedPayment], bool]:
    """Return a predicate that matches a payment by an abbreviated id, or by all search terms."""
    terms = search_text.split()
    id_match = _ABBREVIATED_ID.fullmatch(search_text)

    def is_match(payment: IndexedPayment) -> bool:
        parties = [party for party in (payment.payer, payment.payee) if party is not None]
        if id_match is not None:
            prefix = id_match[1]
            suffix = id_match[2] or ""
            hex_ids = [payment.id.hex(), *(party.account.hex() for party in parties)]
            if any(hex_id.startswith(prefix) and hex_id.endswith(suffix) for hex_id in hex_ids):
                return True
            if (extract_uetr(payment.id) or "").startswith(prefix):
                return True
        texts = [payment.reference, *(party.name for party in parties)]
        if (message := payment.message) is not None:
            texts += [message.end_to_end_id, message.reference]
            texts += [message.debtor.name, message.creditor.name]
        searchable_text = " ".join(map(fold_text, filter(None, texts)))
        return all(word in searchable_text for word in terms)

    return is_match
