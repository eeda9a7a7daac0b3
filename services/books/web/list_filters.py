"""Parses a list page's filters and cursor from the query string into a `PaymentQuery`.

Invalid input, whether typed or from an old link, never fails the page. The filter is ignored and an
error message appears in the form.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import BY_CODE
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import PaymentQuery
from tallystick.services.books.web.formatting import Zone

ROWS: Final = 50
STATES: Final = {
    "settled": Status.SETTLED,
    "rejected": Status.REJECTED,
    "expired": Status.EXPIRED,
}
_FILTERS: Final = ("state", "reason", "asset", "bank", "from", "to")
_NO_FILTERS: Final = ("before", "after", "period", "day")
"""Accepted query parameters that are not filters."""


@dataclass(frozen=True, slots=True)
class Filters:
    """A list's parsed filters, with the values and errors to show in its form."""

    wanted: PaymentQuery
    chosen: dict[str, str]
    """The text of each filter that is set, by name."""
    faults: tuple[str, ...]
    assets: Sequence[str]
    """Asset codes to offer, including assets added after genesis."""

    def text(self, name: str) -> str:
        """Return the text of the filter `name`, or "" if it is not set."""
        return self.chosen.get(name, "")

    def address(self, path: str, place: Place | None, newest_first: bool = True) -> str:
        """Return the URL of the list's next page, with the same filters.

        `place` is the paging cursor: the page starts after that ledger position.
        """
        way = "before" if newest_first else "after"
        fields = self.chosen | ({} if place is None else {way: str(place)})
        return f"{path}?{urlencode(fields)}" if fields else path


def parse_list_filters(
    query: Mapping[str, str],
    genesis: Genesis,
    zone: Zone,
    assets: Sequence[str],
    markers: Markers = Markers.NONE,
) -> Filters:
    """Parse the filters in a query string. `assets` lists the network's current asset codes."""
    chosen = {name: query.get(name, "").strip() for name in _FILTERS}
    chosen["to"] = (
        chosen["to"] or query.get("day", "").strip()
    )  # `day` shows the list as of the end of that day
    chosen = {name: text for name, text in chosen.items() if text}
    # Report misspelled filters. Otherwise the list would look filtered but show everything.
    faults = [
        f"Unknown filter {name!r}. Available filters: {', '.join(_FILTERS)}."
        for name in dict.fromkeys(query)
        if name not in _FILTERS + _NO_FILTERS
    ]
    wanted = PaymentQuery(limit=ROWS, markers=markers)
    for name, text in chosen.items():
        found = _apply_filter(wanted, name, text, genesis, zone, assets)
        if isinstance(found, str):
            faults.append(found)
        else:
            wanted = found
            if name in ("from", "to") and (day := zone.day_from(text)):
                chosen[name] = day.date.isoformat()  # date inputs accept only ISO format
    for name in ("before", "after"):
        if text := query.get(name, "").strip():
            try:
                place = parse_place(text)
            except Refused as refused:
                faults.append(refused.detail)
            else:
                wanted = (
                    replace(wanted, before=place)
                    if name == "before"
                    else replace(wanted, after=place, newest_first=False)
                )
    return Filters(wanted, chosen, tuple(faults), assets)


def _apply_filter(
    wanted: PaymentQuery, name: str, text: str, genesis: Genesis, zone: Zone, assets: Sequence[str]
) -> PaymentQuery | str:
    """Add one filter from the form to a payment query. Return the new query, or an error message if
    the filter's value is invalid.
    """
    match name:
        case "state" if text == "issued":
            return replace(wanted, issues=True, status=Status.SETTLED)
        case "state":
            status = STATES.get(text)
            return replace(wanted, status=status) if status else f"Unknown status {text!r}."
        case "reason":
            reason = BY_CODE.get(text.upper())
            if reason is None:
                return f"Unknown reason {text!r}."
            return replace(wanted, reason=reason, markers=Markers.NONE)
        case "asset":
            if text.upper() in assets:
                return replace(wanted, asset=text.upper())
            return f"Unknown asset {text!r}."
        case "bank":
            banks = {str(bank.id): bank.id for bank in genesis.participants}
            return (
                replace(wanted, other=int(banks[text]))
                if text in banks
                else f"Unknown bank {text!r}."
            )
    day = zone.day_from(text)
    if day is None:
        return f"{text!r} is not a valid date. Use the format 2026-12-23."
    return (
        replace(wanted, from_ms=day.from_ms) if name == "from" else replace(wanted, to_ms=day.to_ms)
    )
