"""Reads the address of a list: its filters, and where the page goes on, as the `Wanted` that the books are asked for.

Whatever somebody types or an old link holds is taken or explained; a filter that cannot be read is a sentence beside the others.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import BY_CODE
from tallystick.services.books.cursor import Place, place_from
from tallystick.services.books.queries import Wanted
from tallystick.services.books.web.formatting import Zone

ROWS: Final = 50
STATES: Final = {
    "settled": Status.SETTLED,
    "rejected": Status.REJECTED,
    "expired": Status.EXPIRED,
}
_FILTERS: Final = ("state", "reason", "asset", "bank", "from", "to")
_NO_FILTERS: Final = ("before", "after", "period", "day")
"""What else may stand in the address of a list."""


@dataclass(frozen=True, slots=True)
class Filters:
    """A list's filters as they stand in its form."""

    wanted: Wanted
    chosen: dict[str, str]
    """Name → text, of those that are set."""
    faults: tuple[str, ...]
    assets: Sequence[str]
    """Codes to choose from, those that were added since genesis as well."""

    def text(self, name: str) -> str:
        """Return the text of a filter, empty if it is not set."""
        return self.chosen.get(name, "")

    def address(self, path: str, place: Place | None, newest_first: bool = True) -> str:
        """Return the address of the list's next page, which begins after `place`."""
        way = "before" if newest_first else "after"
        fields = self.chosen | ({} if place is None else {way: str(place)})
        return f"{path}?{urlencode(fields)}" if fields else path


def filters_of(
    query: Mapping[str, str], genesis: Genesis, zone: Zone, assets: Sequence[str]
) -> Filters:
    """The filters of an address. `assets`: the codes that the network has now."""
    chosen = {name: query.get(name, "").strip() for name in _FILTERS}
    chosen["to"] = (
        chosen["to"] or query.get("day", "").strip()
    )  # a list as it was when that day ended
    chosen = {name: text for name, text in chosen.items() if text}
    # Without a word about a misspelled filter, its list would show everything and look filtered.
    faults = [
        f"There is no filter {name!r} here, only {', '.join(_FILTERS)}."
        for name in dict.fromkeys(query)
        if name not in _FILTERS + _NO_FILTERS
    ]
    wanted = Wanted(limit=ROWS)
    for name, text in chosen.items():
        found = _with(wanted, name, text, genesis, zone, assets)
        if isinstance(found, str):
            faults.append(found)
        else:
            wanted = found
            if name in ("from", "to") and (day := zone.day_from(text)):
                chosen[name] = day.date.isoformat()  # a date field shows no other spelling
    for name in ("before", "after"):
        if text := query.get(name, "").strip():
            try:
                place = place_from(text)
            except Refused as refused:
                faults.append(refused.detail)
            else:
                wanted = (
                    replace(wanted, before=place)
                    if name == "before"
                    else replace(wanted, after=place, newest_first=False)
                )
    return Filters(wanted, chosen, tuple(faults), assets)


def _with(
    wanted: Wanted, name: str, text: str, genesis: Genesis, zone: Zone, assets: Sequence[str]
) -> Wanted | str:
    """`wanted` with one more filter, or why it cannot be read."""
    match name:
        case "state" if text == "issued":
            return replace(wanted, issues=True, status=Status.SETTLED)
        case "state":
            status = STATES.get(text)
            return replace(wanted, status=status) if status else f"There is no state {text!r}."
        case "reason":
            reason = BY_CODE.get(text.upper())
            return replace(wanted, reason=reason) if reason else f"There is no reason {text!r}."
        case "asset":
            if text.upper() in assets:
                return replace(wanted, asset=text.upper())
            return f"This network has no asset {text!r}."
        case "bank":
            banks = {str(bank.id): bank.id for bank in genesis.participants}
            return (
                replace(wanted, other=int(banks[text]))
                if text in banks
                else f"There is no bank {text!r}."
            )
    day = zone.day_from(text)
    if day is None:
        return f"{text!r} is not a date such as 2026-12-23."
    return (
        replace(wanted, from_ms=day.from_ms) if name == "from" else replace(wanted, to_ms=day.to_ms)
    )
