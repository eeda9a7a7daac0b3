"""One box for everything: what somebody typed is tried as each thing that it may be, and one sure find opens at once.

Whoever reads "nothing found" pays again, so it is said only of what was looked through to the end. Decided here: in which order a text is
read (place, account, id or reference, amount, bank, day, and last a part of something). Not here: how payments are found (`asking`,
`fragments`), how amounts are read (`amount_input`).
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.proofs.payment_details import parse_account
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import decimals_of
from tallystick.services.books.cursor import Place, place_from
from tallystick.services.books.queries import Wanted, asset_codes, payments
from tallystick.services.books.queries.payee_names import accounts_named
from tallystick.services.books.queries.periods import time_of
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import AsOf, KnownPayment
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.amount_input import amounts_meant
from tallystick.services.books.web.formatting import Day, on_day
from tallystick.services.books.web.partial_search import with_fragment
from tallystick.services.books.web.request_context import Visit
from tallystick.wallet.core.reformatted_ids import former_spellings

ROWS: Final = 20
"""Of each kind of find."""
ROUNDS: Final = 20
"""How often a search goes on by itself where nothing has fitted yet: some 130,000 payments."""

_QUOTED: Final = re.compile(r"[\"“„«]\s*([^\"“”„«»]+?)\s*[\"“”»]")


@dataclass(frozen=True, slots=True)
class Find:
    """Payments that fit one reading of the text."""

    title: str
    payments: tuple[KnownPayment, ...]
    more: bool


@dataclass(frozen=True, slots=True)
class Found:
    """All that a text may be."""

    as_of: AsOf
    finds: tuple[Find, ...]
    searched_to: Place | None
    """Earlier payments were not looked at; None: all were."""
    reached_ms: int = 0
    """The time of that place."""
    fragments: tuple[KnownPayment, ...] = ()
    """Payments of which the text is only a part; looked for if nothing else fits."""
    fragments_to: Place | None = None
    """Earlier payments were not read for that; None: all were."""
    fragments_ms: int = 0


async def search(visit: Visit) -> web.StreamResponse:
    """The one thing that was meant, or all that it may be."""
    text = " ".join(visit.field("q").split())
    text = quoted[1] if (quoted := _QUOTED.fullmatch(text)) else text
    if not text:
        return _go("/payments")
    if (path := _place_or_account(text)) is not None:
        return _go(path)
    before, parts_before = (
        place_from(said) if (said := visit.field(name)) else None
        for name in ("before", "parts_before")
    )
    day = visit.pages.zone.day_from(text) if not text.isalnum() else None
    found = await visit.ask(find, text, before, day)
    if not found.finds:
        found = await visit.ask(_with_fragments, found, text, parts_before)
    finds = found.finds
    if len(finds) == 1 and len(finds[0].payments) == 1 and found.searched_to is None:
        return _go(f"/payments/{finds[0].payments[0].place}")
    return visit.page("search.html", found.as_of, sought=text, found=found)


def _go(path: str) -> web.Response:
    return web.Response(status=303, headers={hdrs.LOCATION: path})


def _place_or_account(text: str) -> str | None:
    """The address of a place such as 48210-17, or of an account."""
    try:
        return f"/payments/{place_from(text)}"
    except Refused:
        pass
    try:
        return f"/accounts/{parse_account(text).hex()}"
    except Refused:
        return None


def find(look: Look, viewer: Viewer, text: str, before: Place | None, day: Day | None) -> Found:
    """Return the payments that a text may mean, those before a place if one is named. `day`: the one that the text names."""
    finds: dict[str, Find] = {}
    reached: list[Place] = []
    for title, wanted, exponent in (*_payees(look, viewer, text), *_readings(look, text, day)):
        try:
            its, more, searched_to = _searched(
                look, viewer, replace(wanted, before=before), exponent
            )
        except Refused:
            continue  # the text cannot be that
        earlier = finds.get(title, Find(title, (), more=False))
        finds[title] = Find(title, earlier.payments + its, earlier.more or more)
        reached += [] if searched_to is None else [searched_to]
    place = max(reached, default=None)
    time_ms = 0 if place is None else time_of(look, place.height)
    return Found(
        look.as_of, tuple(each for each in finds.values() if each.payments), place, time_ms
    )


def _with_fragments(
    look: Look, viewer: Viewer, found: Found, text: str, before: Place | None
) -> Found:
    """Return the same with the payments of which the text is a part."""
    its, place = with_fragment(look, viewer, text, before, ROWS)
    time_ms = 0 if place is None else time_of(look, place.height)
    return replace(found, fragments=its, fragments_to=place, fragments_ms=time_ms)


def _searched(
    look: Look, viewer: Viewer, wanted: Wanted, exponent: int | None
) -> tuple[tuple[KnownPayment, ...], bool, Place | None]:
    """What fits, whether there is more of it, and how far the search came if it did not come to the end."""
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


def _payees(look: Look, viewer: Viewer, text: str) -> Iterator[tuple[str, Wanted, None]]:
    """The same, for payees whom his bank's directory knows by this name, IBAN or number."""
    for account, name in accounts_named(look, viewer, text).items():
        yield f"To or from {name}", Wanted(other=account, limit=ROWS), None


def _readings(look: Look, text: str, day: Day | None) -> Iterator[tuple[str, Wanted, int | None]]:
    """(what it may be, what to ask for, the decimal places that an amount was read with)."""
    yield "With this id or reference", Wanted(id=text, limit=ROWS), None
    if text.isdigit():  # a spreadsheet shows 1 for 0001
        for other in former_spellings(text):
            yield "With this number, but for zeros in front", Wanted(id=other, limit=ROWS), None
    if day is not None:
        wanted = Wanted(from_ms=day.from_ms, to_ms=day.to_ms, limit=ROWS)
        yield f"On {on_day(day.date)}", wanted, None
    known = {asset.code: asset.exponent for asset in look.genesis.assets}
    exponents = {code: known.get(code, decimals_of(code)) for code in asset_codes(look)}
    meant = {code: amounts_meant(text, code, places) for code, places in exponents.items()}
    if any(each.isalpha() or each in "€£$¥" for each in text):  # a currency stands beside it
        for code, amounts in meant.items():
            for minor in amounts:
                wanted = Wanted(amount_min=minor, amount_max=minor, asset=code, limit=ROWS)
                yield f"Of this amount in {code}", wanted, exponents[code]
    else:
        for exponent, minor in sorted(
            {(exponents[code], minor) for code, its in meant.items() for minor in its}, reverse=True
        ):
            wanted = Wanted(amount_min=minor, amount_max=minor, limit=ROWS)
            yield "Of this amount", wanted, exponent
    for bank in look.genesis.participants:
        if len(_letters(text)) > 2 and _letters(text) in _letters(bank.name):
            yield f"To or from {bank.name}", Wanted(other=int(bank.id), limit=ROWS), None


def _letters(text: str) -> str:
    """Return the small letters and digits of a text: `Bank B` is `bank-b`."""
    return "".join(filter(str.isalnum, text.casefold()))
