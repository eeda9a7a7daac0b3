"""Global search: tries every interpretation of the search text, and redirects if there is exactly
one certain match.

A user who sees "no results" may pay again, so the page says that only after a complete search. The
text is interpreted, in order, as a position, an account, an id or reference, an amount, a bank, a
date, and finally a partial match. The lookups are in `queries` and `partial_search`; amounts are
parsed in `amount_input`.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.books.markers import Markers
from tallystick.services.books.queries import PaymentQuery, asset_codes, payments
from tallystick.services.books.queries.payee_names import find_payee_accounts
from tallystick.services.books.queries.periods import time_of
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import AsOf, KnownPayment
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import possible_amounts
from tallystick.services.books.web.formatting import Day, format_long_date
from tallystick.services.books.web.partial_search import search_partial_matches
from tallystick.services.books.web.request_context import PageRequest
from tallystick.wallet.core.reformatted_ids import former_spellings

ROWS: Final = 20
"""Maximum number of results per group."""
ROUNDS: Final = 20
"""How many times a search continues automatically while it lacks results. Covers about 130,000
payments.
"""

_QUOTED: Final = re.compile(r"[\"“„«]\s*([^\"“”„«»]+?)\s*[\"“”»]")


@dataclass(frozen=True, slots=True)
class SearchResultGroup:
    """The payments that match one interpretation of the search text."""

    title: str
    payments: tuple[KnownPayment, ...]
    more: bool


@dataclass(frozen=True, slots=True)
class SearchResults:
    """The results for all interpretations of a search text."""

    as_of: AsOf
    finds: tuple[SearchResultGroup, ...]
    searched_to: Place | None
    """Position before which payments were not searched; None if the search was complete."""
    reached_ms: int = 0
    """Block time at `searched_to`."""
    fragments: tuple[KnownPayment, ...] = ()
    """Partial matches. They are searched only if nothing else matches."""
    fragments_to: Place | None = None
    """Position before which payments were not scanned for partial matches; None if all were."""
    fragments_ms: int = 0


async def search(visit: PageRequest) -> web.StreamResponse:
    """Redirect to the only match for the search text, or render all matches."""
    text = " ".join(visit.field("q").split())
    text = quoted[1] if (quoted := _QUOTED.fullmatch(text)) else text
    if not text:
        return _redirect("/payments")
    if (path := _place_or_account(text)) is not None:
        return _redirect(path)
    before, parts_before = (
        parse_place(said) if (said := visit.field(name)) else None
        for name in ("before", "parts_before")
    )
    day = visit.pages.zone.day_from(text) if not text.isalnum() else None
    found = await visit.ask(find, text, before, day)
    if not found.finds:
        found = await visit.ask(_with_fragments, found, text, parts_before)
    finds = found.finds
    if len(finds) == 1 and len(finds[0].payments) == 1 and found.searched_to is None:
        return _redirect(f"/payments/{finds[0].payments[0].place}")
    return visit.page("search.html", found.as_of, sought=text, found=found)


def _redirect(path: str) -> web.Response:
    return web.Response(status=303, headers={hdrs.LOCATION: path})


def _place_or_account(text: str) -> str | None:
    """Return the page URL if `text` is a position such as 48210-17 or an account id, otherwise
    None.
    """
    try:
        return f"/payments/{parse_place(text)}"
    except Refused:
        pass
    try:
        return f"/accounts/{parse_account(text).hex()}"
    except Refused:
        return None


def find(
    look: ReadSnapshot, viewer: Viewer, text: str, before: Place | None, day: Day | None
) -> SearchResults:
    """Return the payments that match a search text, grouped by how the text was interpreted, such
    as an id, an amount or a date.

    `before` is an optional paging cursor. `day` is the text parsed as a date, if it is one.
    """
    finds: dict[str, SearchResultGroup] = {}
    reached: list[Place] = []
    for title, wanted, exponent in (
        *_payees(look, viewer, text),
        *_interpretations(look, text, day),
    ):
        try:
            its, more, searched_to = _searched(
                look, viewer, replace(wanted, before=before, markers=Markers.REJECTIONS), exponent
            )
        except Refused:
            continue  # the text is not valid in this interpretation
        earlier = finds.get(title, SearchResultGroup(title, (), more=False))
        finds[title] = SearchResultGroup(title, earlier.payments + its, earlier.more or more)
        reached += [] if searched_to is None else [searched_to]
    place = max(reached, default=None)
    time_ms = 0 if place is None else time_of(look, place.height)
    return SearchResults(
        look.as_of, tuple(each for each in finds.values() if each.payments), place, time_ms
    )


def _with_fragments(
    look: ReadSnapshot, viewer: Viewer, found: SearchResults, text: str, before: Place | None
) -> SearchResults:
    """Extend the search results with payments that match the search text only partially."""
    its, place = search_partial_matches(look, viewer, text, before, ROWS)
    time_ms = 0 if place is None else time_of(look, place.height)
    return replace(found, fragments=its, fragments_to=place, fragments_ms=time_ms)


def _searched(
    look: ReadSnapshot, viewer: Viewer, wanted: PaymentQuery, exponent: int | None
) -> tuple[tuple[KnownPayment, ...], bool, Place | None]:
    """Run one query. Return its matches, whether there are more, and the position at which it
    stopped if it was incomplete.
    """
    found: list[KnownPayment] = []
    for _ in range(ROUNDS):
        page = payments(look, viewer, wanted)
        found += [each for each in page.lines if _fits(each, exponent)]
        if page.searched_to is None or len(found) >= ROWS:
            return tuple(found[:ROWS]), page.next is not None, None
        wanted = replace(wanted, before=page.searched_to)
    return tuple(found), False, wanted.before


def _fits(payment: KnownPayment, exponent: int | None) -> bool:
    return exponent is None or (payment.asset is not None and payment.asset.exponent == exponent)


def _payees(
    look: ReadSnapshot, viewer: Viewer, text: str
) -> Iterator[tuple[str, PaymentQuery, None]]:
    """Yield a query for each payee in the bank's directory that has this name, IBAN or account
    number.
    """
    for account, name in find_payee_accounts(look, viewer, text).items():
        yield f"To or from {name}", PaymentQuery(other=account, limit=ROWS), None


def _interpretations(
    look: ReadSnapshot, text: str, day: Day | None
) -> Iterator[tuple[str, PaymentQuery, int | None]]:
    """Yield a payment query for each possible meaning of the search text: an id or reference, a
    date, an amount or a bank name.

    Each item is (title, query, decimal places of the amount).
    """
    yield "Matching ID or reference", PaymentQuery(id=text, limit=ROWS), None
    if text.isdigit():  # spreadsheets display 0001 as 1
        for other in former_spellings(text):
            yield (
                "Matching number, ignoring leading zeros",
                PaymentQuery(id=other, limit=ROWS),
                None,
            )
    if day is not None:
        wanted = PaymentQuery(from_ms=day.from_ms, to_ms=day.to_ms, limit=ROWS)
        yield f"On {format_long_date(day.date)}", wanted, None
    known = {asset.code: asset.exponent for asset in look.genesis.assets}
    exponents = {code: known.get(code, decimals_of(code)) for code in asset_codes(look)}
    meant = {code: possible_amounts(text, code, places) for code, places in exponents.items()}
    if any(each.isalpha() or each in "€£$¥" for each in text):  # the text includes a currency
        for code, amounts in meant.items():
            for minor in amounts:
                wanted = PaymentQuery(amount_min=minor, amount_max=minor, asset=code, limit=ROWS)
                yield f"Matching amount in {code}", wanted, exponents[code]
    else:
        for exponent, minor in sorted(
            {(exponents[code], minor) for code, its in meant.items() for minor in its}, reverse=True
        ):
            wanted = PaymentQuery(amount_min=minor, amount_max=minor, limit=ROWS)
            yield "Matching amount", wanted, exponent
    for bank in look.genesis.participants:
        if len(_letters(text)) > 2 and _letters(text) in _letters(bank.name):
            yield f"To or from {bank.name}", PaymentQuery(other=int(bank.id), limit=ROWS), None


def _letters(text: str) -> str:
    """Reduce `text` to lowercase letters and digits, so that `Bank B` matches `bank-b`."""
    return "".join(filter(str.isalnum, text.casefold()))
