"""What clients write into a query, as the values that `asking` takes. `Refused(BAD_REQUEST)` says what was meant to stand there.

A parameter without a value counts as absent, as forms send it. One that a route does not know is an error: a filter that is spelled
wrongly would show everything.
"""

import re
from collections.abc import Mapping
from datetime import date, datetime, time
from typing import Any, Final
from zoneinfo import ZoneInfo

from aiohttp import web

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cursor import HEIGHT_MAX, INDEX_MAX, Place, place_from
from tallystick.services.books.queries import Wanted, between, height_at, period_of
from tallystick.services.books.read_snapshot import Look

MIN_HEIGHT: Final = "min_height"
MIN_HEIGHT_HEADER: Final = "Tallystick-Min-Height"
PERIOD: Final = frozenset({"period", "since", "until", "first_height", "last_height"})
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
"""Less than 2**63, which both databases can hold."""
_MOMENT: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,6})?)?)"
    r"([Zz]|[+ -][0-9]{2}:[0-9]{2})?"
)
"""A time and its offset, whose plus sign arrives as a space when somebody has not escaped it."""
_HEX: Final = re.compile(r"(0x)?([0-9a-fA-F]{40})")
_STATUSES: Final = {status.name.lower(): status for status in Status}
_REASONS: Final = {reason.code: reason for reason in RejectReason}


def query_of(request: web.Request, known: frozenset[str]) -> dict[str, str]:
    """The query's parameters that have a value, each once and all `known`."""
    found: dict[str, str] = {}
    for name, value in request.query.items():
        if name not in known:
            names = ", ".join(sorted(known)) or "none"
            raise _bad(f"There is no parameter {name[:40]!r} here; this path has {names}.")
        if name in found:
            raise _bad(f"{name} stands twice in the query.")
        found[name] = value.strip()
    return {name: value for name, value in found.items() if value}


def min_height(request: web.Request) -> int:
    """The height that whoever has just paid names, 0 if he names none."""
    named = request.query.get(MIN_HEIGHT) or request.headers.get(MIN_HEIGHT_HEADER)
    return 0 if not named else height_from(named.strip(), MIN_HEIGHT)


def wanted_from(query: Mapping[str, str], zone: ZoneInfo) -> Wanted:
    """The page and the filters of a history or a search."""
    order = query.get("order", "newest")
    if order not in ("newest", "oldest"):
        raise _bad("order is newest or oldest.")
    given: dict[str, Any] = {"newest_first": order == "newest"}
    for name in ("after", "before"):
        if name in query:
            given[name] = place_from(query[name])
    if "limit" in query:
        given["limit"] = number_from(query["limit"], "limit")
    if "asset" in query:
        given["asset"] = query["asset"].upper()
    if "other" in query:
        given["other"] = _other(query["other"])
    for name in ("amount_min", "amount_max"):
        if name in query:
            given[name] = number_from(query[name], name)
    for name, field in (("since", "from_ms"), ("until", "to_ms")):
        if name in query:
            given[field] = moment_from(query[name], name, zone)
    if "status" in query:
        given["status"] = _one_of(query["status"].lower(), "status", _STATUSES)
    if "reason" in query:
        given["reason"] = _one_of(query["reason"].upper(), "reason", _REASONS)
    if "id" in query:
        given["id"] = query["id"]
    return Wanted(**given)


def heights_from(look: Look, query: Mapping[str, str], zone: ZoneInfo) -> tuple[int, int]:
    """First and last height of the period that a statement is about; the last is one below the first if no block falls into it."""
    ways = [
        names
        for names in (("period",), ("since", "until"), ("first_height", "last_height"))
        if any(name in query for name in names)
    ]
    if len(ways) > 1:
        raise _bad(
            "Name the period once: period, or since and until, or first_height and last_height."
        )
    newest = look.as_of.height
    if "period" in query:
        period = period_of(look, query["period"], zone)
        return period.first_height, period.last_height
    if ways and ways[0][0] == "since":
        begin = moment_from(query["since"], "since", zone) if "since" in query else 0
        if "until" not in query:
            return height_at(look, begin - 1) + 1, newest
        end = moment_from(query["until"], "until", zone)
        if end < begin:
            raise _bad("until is before since.")
        asked = between(look, begin, end)
        return asked.first_height, asked.last_height
    first = height_from(query.get("first_height", "1"), "first_height")
    return first, height_from(query.get("last_height", str(newest)), "last_height")


def place_of_stream(text: str) -> Place:
    """Where a stream goes on: behind a place, or, as a height alone, behind all of that block."""
    if _NUMBER.fullmatch(text):
        return Place(height_from(text, "from"), INDEX_MAX)
    return place_from(text)


def account_from(text: str, name: str = "account") -> bytes:
    found = _HEX.fullmatch(text)
    if found is None:
        raise _bad(f"{name} is an account of 40 hex digits.")
    return bytes.fromhex(found[2])


def height_from(text: str, name: str) -> int:
    height = number_from(text, name)
    if height > HEIGHT_MAX:
        raise _bad(f"{name} is no height that a ledger can have.")
    return height


def number_from(text: str, name: str) -> int:
    if not _NUMBER.fullmatch(text):
        raise _bad(f"{name} is a whole number of up to 18 digits.")
    return int(text)


def moment_from(text: str, name: str, zone: ZoneInfo) -> int:
    """Milliseconds since 1970, as such, or as a day or a time; without an offset it is the network's own time."""
    if _NUMBER.fullmatch(text) and len(text) > 4:
        return int(text)
    found = _MOMENT.fullmatch(text)
    try:
        if found is not None:
            moment = datetime.fromisoformat(found[1] + (found[2] or "").replace(" ", "+"))
        else:
            moment = datetime.combine(date.fromisoformat(text), time())
        moment = moment if moment.tzinfo else moment.replace(tzinfo=zone)
        return round(moment.timestamp() * 1000)
    except (ValueError, OverflowError):
        raise _bad(
            f"{name} is a day such as 2026-12-23, a time such as 2026-12-23T08:00:00Z, or milliseconds since 1970."
        ) from None


def _other(text: str) -> bytes | int:
    """An account, or a bank's number."""
    if _NUMBER.fullmatch(text) and len(text) < 11:
        return int(text)
    return account_from(text, "other, unless it is a bank's number,")


def _one_of(text: str, name: str, known: Mapping[str, Any]) -> Any:
    if text not in known:
        raise _bad(f"{name} is one of {', '.join(known)}.")
    return known[text]


def _bad(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_REQUEST, sentence)
