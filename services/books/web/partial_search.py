"""Searches payments by partial text: words from a reference, an end-to-end id or a name, or an
abbreviated id or UETR as shown in lists.

References and names are encrypted and have no substring index. The search therefore scans payments,
newest first, and reports how far it got.
"""

import re
from collections.abc import Callable
from typing import Final

from tallystick.services.books.cursor import Place
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import LIMIT_MAX, PaymentQuery, payments
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import KnownPayment
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import uetr_in_id
from tallystick.services.personal_data.identifiers import folded

PAGES: Final = 10
"""Pages scanned per request, for a total of up to 2,000 payments."""
BYTES_MIN: Final = 3
"""Minimum length of the search text in UTF-8: three Latin letters or one Chinese character. Shorter
text would match almost everything.
"""

_ENDS: Final = re.compile(r"(?:0x)?([0-9a-f]{6,})(?:\.\.\.([0-9a-f]*))?")
"""Matches an abbreviated id such as `c24cb4…65b5` after normalization, or just its prefix."""


def search_partial_matches(
    look: ReadSnapshot, viewer: Viewer, text: str, before: Place | None, most: int
) -> tuple[tuple[KnownPayment, ...], Place | None]:
    """Return up to `most` payments that contain `text`, and the position at which the scan stopped
    (None if it covered all payments).
    """
    sought = folded(text)
    if len(sought.encode()) < BYTES_MIN:
        return (), None
    fits, found = _matcher(sought), list[KnownPayment]()
    for _ in range(PAGES):
        query = PaymentQuery(before=before, limit=LIMIT_MAX, markers=Markers.REJECTIONS)
        page = payments(look, viewer, query)
        found += filter(fits, page.lines)
        if len(found) > most:
            return tuple(found[:most]), found[most - 1].place
        before = page.next or page.searched_to
        if before is None:
            break
    return tuple(found), before


def _matcher(sought: str) -> Callable[[KnownPayment], bool]:
    words, ends = sought.split(), _ENDS.fullmatch(sought)

    def fits(payment: KnownPayment) -> bool:
        parties = [each for each in (payment.payer, payment.payee) if each is not None]
        if ends is not None:
            ids = (each.hex() for each in (payment.id, *(party.account for party in parties)))
            if any(each.startswith(ends[1]) and each.endswith(ends[2] or "") for each in ids):
                return True
            if (uetr_in_id(payment.id) or "").startswith(ends[1]):
                return True
        texts = [payment.reference, *(each.name for each in parties)]
        if (message := payment.message) is not None:
            texts += [message.end_to_end_id, message.reference]
            texts += [message.debtor.name, message.creditor.name]
        said = " ".join(map(folded, filter(None, texts)))
        return all(word in said for word in words)

    return fits
