"""Parses a list page's filters and cursor from the query string into a `PaymentQuery`.

Invalid input, whether typed or from an old link, never fails the page. The filter is ignored and an
error message appears in the form.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import BY_CODE
from tallystick.services.books.web.formatting import Zone
from tallystick.services.database.cursor import LedgerPosition, parse_position
from tallystick.services.database.markers import MarkerFilter, has_gateway_code
from tallystick.services.database.queries.filters import ListView, PaymentQuery

PAGE_SIZE: Final = 50
STATES: Final = {
    "settled": Status.SETTLED,
    "rejected": Status.REJECTED,
    "expired": Status.EXPIRED,
    "queued": Status.QUEUED,
    "held": Status.HELD,
}
_FILTERS: Final = ("state", "reason", "asset", "bank", "from", "to")
_NON_FILTER_PARAMS: Final = ("before", "after", "period", "day", "view")
"""Accepted query parameters that are not filters."""


@dataclass(frozen=True, slots=True)
class Filters:
    """A list's parsed filters, with the values and errors to show in its form."""

    query: PaymentQuery
    values: dict[str, str]
    """The text of each filter that is set, by name."""
    errors: tuple[str, ...]
    assets: Sequence[str]
    """Asset codes to offer, including assets added after genesis."""
    banks: Banks

    @property
    def view_field(self) -> dict[str, str]:
        """The query parameter that selects the list's view, unless that is the default."""
        is_default = self.query.view in (ListView.ALL, ListView.PAYMENTS)
        return {} if is_default else {"view": self.query.view.value}

    @property
    def fields(self) -> dict[str, str]:
        """The query parameters that select the same list."""
        return self.view_field | self.values

    def text(self, name: str) -> str:
        """Return the text of the filter `name`, or "" if it is not set."""
        return self.values.get(name, "")

    def next_page_url(
        self, path: str, place: LedgerPosition | None, newest_first: bool = True
    ) -> str:
        """Return the URL of the list's next page, with the same filters.

        `place` is the paging cursor: the page starts after that ledger position.
        """
        cursor_param = "before" if newest_first else "after"
        fields = self.fields | ({} if place is None else {cursor_param: str(place)})
        return f"{path}?{urlencode(fields)}" if fields else path


def parse_payment_list_filters(
    query: Mapping[str, str], banks: Banks, zone: Zone, assets: Sequence[str]
) -> Filters:
    filters = parse_list_filters(query, banks, zone, assets, MarkerFilter.REJECTIONS)
    name = query.get("view", "").strip() or ListView.PAYMENTS.value
    views = {view.value: view for view in ListView if view is not ListView.ALL}
    errors = filters.errors if name in views else (*filters.errors, f"Unknown view {name!r}.")
    payment_query = replace(filters.query, view=views.get(name, ListView.PAYMENTS))
    return replace(filters, query=payment_query, errors=errors)


def parse_list_filters(
    query: Mapping[str, str],
    banks: Banks,
    zone: Zone,
    assets: Sequence[str],
    markers: MarkerFilter = MarkerFilter.NONE,
) -> Filters:
    """Parse the filters in a query string. `assets` lists the network's current asset codes."""
    values = {name: query.get(name, "").strip() for name in _FILTERS}
    # `day` shows the list as of the end of that day.
    values["to"] = values["to"] or query.get("day", "").strip()
    values = {name: text for name, text in values.items() if text}
    # Report misspelled filters. Otherwise the list would look filtered but show everything.
    errors = [
        f"Unknown filter {name!r}. Available filters: {', '.join(_FILTERS)}."
        for name in dict.fromkeys(query)
        if name not in _FILTERS + _NON_FILTER_PARAMS
    ]
    payment_query = PaymentQuery(limit=PAGE_SIZE, markers=markers)
    for name, text in values.items():
        result = _apply_filter(payment_query, name, text, banks, zone, assets)
        if isinstance(result, str):
            errors.append(result)
            continue
        payment_query = result
        day = zone.parse_day(text) if name in ("from", "to") else None
        if day:
            values[name] = day.date.isoformat()  # date inputs accept only ISO format
    for name in ("before", "after"):
        cursor = query.get(name, "").strip()
        if not cursor:
            continue
        try:
            position = parse_position(cursor)
        except Refused as error:
            errors.append(error.detail)
            continue
        if name == "before":
            payment_query = replace(payment_query, before=position)
        else:
            payment_query = replace(payment_query, after=position, newest_first=False)
    return Filters(payment_query, values, tuple(errors), assets, banks)


def _apply_filter(
    payment_query: PaymentQuery,
    name: str,
    text: str,
    banks: Banks,
    zone: Zone,
    assets: Sequence[str],
) -> PaymentQuery | str:
    """Return the query with one more filter, or an error message if its value is invalid."""
    match name:
        case "state" if text == "issued":
            return replace(payment_query, issues=True, status=Status.SETTLED)
        case "state":
            status = STATES.get(text)
            return replace(payment_query, status=status) if status else f"Unknown status {text!r}."
        case "reason":
            reason = BY_CODE.get(text.upper())
            if reason is None:
                return f"Unknown reason {text!r}."
            markers = payment_query.markers if has_gateway_code(reason) else MarkerFilter.NONE
            return replace(payment_query, reason=reason, markers=markers)
        case "asset":
            if text.upper() in assets:
                return replace(payment_query, asset=text.upper())
            return f"Unknown asset {text!r}."
        case "bank":
            bank_ids = {str(bank.id): bank.id for bank in banks}
            if text in bank_ids:
                return replace(payment_query, other=int(bank_ids[text]))
            return f"Unknown bank {text!r}."
    day = zone.parse_day(text)
    if day is None:
        return f"{text!r} is not a valid date. Use the format 2026-12-23."
    if name == "from":
        return replace(payment_query, from_ms=day.from_ms)
    return replace(payment_query, to_ms=day.to_ms)
