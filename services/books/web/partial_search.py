"""Finds payments by a part of what is known of them: some words of a reference or of a payee's name, or the ends of an id as lists shorten it.

References and names lie sealed, and no index knows their parts. So payments are read, the newest first, and the answer says how far that came.
"""

import re
from collections.abc import Callable
from typing import Final

from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import LIMIT_MAX, Wanted, payments
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import KnownPayment
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.identifiers import folded

PAGES: Final = 10
"""Read for one answer: up to 2,000 payments."""
BYTES_MIN: Final = 3
"""Of a text in UTF-8: three Latin letters, or one Chinese character. A shorter one is part of nearly everything."""

_ENDS: Final = re.compile(r"(?:0x)?([0-9a-f]{6,})(?:\.\.\.([0-9a-f]*))?")
"""`c24cb4…65b5` after it was folded, or its beginning alone."""


def with_fragment(
    look: Look, viewer: Viewer, text: str, before: Place | None, most: int
) -> tuple[tuple[KnownPayment, ...], Place | None]:
    """Return at most so many payments of which the text is a part, and the place before which none was read; None if all were."""
    sought = folded(text)
    if len(sought.encode()) < BYTES_MIN:
        return (), None
    fits, found = _matcher(sought), list[KnownPayment]()
    for _ in range(PAGES):
        page = payments(look, viewer, Wanted(before=before, limit=LIMIT_MAX))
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
        texts = filter(None, (payment.reference, *(each.name for each in parties)))
        said = " ".join(map(folded, texts))
        return all(word in said for word in words)

    return fits
