"""The payments that a rule stopped on one day, oldest first: which of them an address asks for, and one page of these."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import Place, place_from
from tallystick.services.books.queries import Wanted, payments
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import KnownPayment, Page
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Day

ROWS: Final = 100
REASONS: Final = {
    RejectReason.CAP_PER_PAYMENT: "One payment",
    RejectReason.ROLLING_TOTAL: "24 hours",
    RejectReason.MISSING_RULE: "No limit set",
}
"""What can be chosen as the rule: each of `seeing.RULED`, with a name that fits on a phone."""
_NAMES: Final = ("reason", "bank", "after", "day", "before", "held_after", "ended_after")
"""What may stand in the address of the compliance page."""


@dataclass(frozen=True, slots=True)
class Narrowed:
    """The filters of the list, and where its page begins. A field that is None leaves nothing out."""

    reason: RejectReason | None = None
    bank: int | None = None
    """The payer's."""
    after: Place | None = None

    @property
    def fields(self) -> dict[str, str]:
        """The filters that are set, as they stand in an address."""
        reason = {} if self.reason is None else {"reason": self.reason.code}
        return reason | ({} if self.bank is None else {"bank": str(self.bank)})

    def address(self, day: Day, after: Place | None = None) -> str:
        """Return the address of this list on a day, from its beginning or from behind a place."""
        fields = {"day": day.date.isoformat()} | self.fields
        return f"/compliance?{urlencode(fields | ({'after': str(after)} if after else {}))}#ruled"


def narrowed_by(query: Mapping[str, str], genesis: Genesis) -> tuple[Narrowed, list[str]]:
    """Return the filters of an address, and a sentence for each that cannot be read and is left out."""
    faults = [
        f"There is no filter {name!r} here, only reason, bank."
        for name in dict.fromkeys(query)
        if name not in _NAMES
    ]
    code, number, place = (query.get(name, "").strip() for name in ("reason", "bank", "after"))
    reason = {each.code: each for each in REASONS}.get(code.upper())
    if code and reason is None:
        faults.append(f"No rule gives the reason {code!r}.")
    bank = {str(each.id): int(each.id) for each in genesis.participants}.get(number)
    if number and bank is None:
        faults.append(f"There is no bank {number!r}.")
    try:
        after = place_from(place) if place else None
    except Refused as refused:
        return Narrowed(reason, bank), [*faults, refused.detail]
    return Narrowed(reason, bank, after), faults


def stopped_on(look: Look, viewer: Viewer, day: Day, narrowed: Narrowed) -> Page[KnownPayment]:
    """Return one page of what the viewer may know of. It ends where the search for one of the reasons has ended, so the next page misses nothing."""
    wanted = Wanted(
        after=narrowed.after,
        newest_first=False,
        limit=ROWS,
        from_ms=day.from_ms,
        to_ms=day.to_ms,
        payer_bank=narrowed.bank,
    )
    reasons = REASONS if narrowed.reason is None else (narrowed.reason,)
    pages = [payments(look, viewer, replace(wanted, reason=each)) for each in reasons]
    found = sorted((each for page in pages for each in page.lines), key=lambda each: each.place)
    ends = [page.next for page in pages if page.next is not None]
    if len(found) > ROWS:
        ends.append(found[ROWS - 1].place)
    end = min(ends, default=None)
    return Page(tuple(each for each in found if end is None or each.place <= end), look.as_of, end)
