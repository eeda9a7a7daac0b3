"""Parses query parameters into the values that the `queries` package takes. Invalid input raises
`Refused(BAD_REQUEST)` with the expected format.

An empty parameter counts as absent, because HTML forms send empty fields. An unknown parameter is
an error, because a misspelled filter would otherwise return everything.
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
from tallystick.services.books.cursor import (
    HEIGHT_MAX,
    INDEX_MAX,
    Cursor,
    Place,
    parse_cursor,
    parse_place,
)
from tallystick.services.books.queries import PaymentQuery, height_at, period_between, period_of
from tallystick.services.books.read_snapshot import ReadSnapshot

MIN_HEIGHT: Final = "min_height"
MIN_HEIGHT_HEADER: Final = "Tallystick-Min-Height"
PERIOD: Final = frozenset({"period", "since", "until", "first_height", "last_height"})
_NUMBER: Final = re.compile(r"[0-9]{1,18}")
"""Matches numbers below 2**63, which both databases can store."""
_MOMENT: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,6})?)?)"
    r"([Zz]|[+ -][0-9]{2}:[0-9]{2})?"
)
"""Matches a time with an optional UTC offset. An unescaped plus sign arrives as a space."""
_HEX: Final = re.compile(r"(0x)?([0-9a-fA-F]{40})")
_STATUSES: Final = {status.name.lower(): status for status in Status}
_REASONS: Final = {reason.code: reason for reason in RejectReason}


def query_of(request: web.Request, known: frozenset[str]) -> dict[str, str]:
    """Return the non-empty query parameters. Raise `Refused` if a parameter is repeated or not in
    `known`.
    """
    found: dict[str, str] = {}
    for name, value in request.query.items():
        if name not in known:
            names = ", ".join(sorted(known)) or "none"
            raise _bad(f"Unknown parameter {name[:40]!r}. Supported parameters: {names}.")
        if name in found:
            raise _bad(f"{name} appears more than once in the query.")
        found[name] = value.strip()
    return {name: value for name, value in found.items() if value}


def min_height(request: web.Request) -> int:
    """Return the minimum block height that the request requires, or 0 if it specifies none."""
    named = request.query.get(MIN_HEIGHT) or request.headers.get(MIN_HEIGHT_HEADER)
    return 0 if not named else height_from(named.strip(), MIN_HEIGHT)


def parse_search_query(query: Mapping[str, str], zone: ZoneInfo) -> PaymentQuery:
    """Parse the paging and filter parameters of a history or search request."""
    order = query.get("order", "newest")
    if order not in ("newest", "oldest"):
        raise _bad("The parameter `order` must be `newest` or `oldest`.")
    given: dict[str, Any] = {"newest_first": order == "newest"}
    for name in ("after", "before"):
        if name in query:
            given[name] = parse_place(query[name])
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
            given[field] = parse_time_parameter(query[name], name, zone)
    if "status" in query:
        given["status"] = _one_of(query["status"].lower(), "status", _STATUSES)
    if "reason" in query:
        given["reason"] = _one_of(query["reason"].upper(), "reason", _REASONS)
    if "id" in query:
        given["id"] = query["id"]
    return PaymentQuery(**given)


def heights_from(look: ReadSnapshot, query: Mapping[str, str], zone: ZoneInfo) -> tuple[int, int]:
    """Return the first and last block heights of the requested statement period.

    If the period contains no block, the range is empty: the last height is one less than the first.
    """
    ways = [
        names
        for names in (("period",), ("since", "until"), ("first_height", "last_height"))
        if any(name in query for name in names)
    ]
    if len(ways) > 1:
        raise _bad(
            "Specify the period in only one way: with `period`, with `since` and `until`, or "
            "with `first_height` and `last_height`."
        )
    newest = look.as_of.height
    if "period" in query:
        period = period_of(look, query["period"], zone)
        return period.first_height, period.last_height
    if ways and ways[0][0] == "since":
        begin = parse_time_parameter(query["since"], "since", zone) if "since" in query else 0
        if "until" not in query:
            return height_at(look, begin - 1) + 1, newest
        end = parse_time_parameter(query["until"], "until", zone)
        if end < begin:
            raise _bad("The parameter `until` must not be earlier than `since`.")
        asked = period_between(look, begin, end)
        return asked.first_height, asked.last_height
    first = height_from(query.get("first_height", "1"), "first_height")
    return first, height_from(query.get("last_height", str(newest)), "last_height")


def parse_stream_position(text: str) -> Cursor:
    """Parse the position after which a stream resumes. A bare height means the end of that
    block.
    """
    if _NUMBER.fullmatch(text):
        return Cursor(Place(height_from(text, "from"), INDEX_MAX))
    return parse_cursor(text)


def account_from(text: str, name: str = "account") -> bytes:
    found = _HEX.fullmatch(text)
    if found is None:
        raise _bad(f"{name} must be an account id of 40 hex digits.")
    return bytes.fromhex(found[2])


def height_from(text: str, name: str) -> int:
    height = number_from(text, name)
    if height > HEIGHT_MAX:
        raise _bad(f"{name} exceeds the maximum block height.")
    return height


def number_from(text: str, name: str) -> int:
    if not _NUMBER.fullmatch(text):
        raise _bad(f"{name} must be a whole number of up to 18 digits.")
    return int(text)


def parse_time_parameter(text: str, name: str, zone: ZoneInfo) -> int:
    """Parse a date, a time or Unix milliseconds into Unix milliseconds. Values without a UTC offset
    are interpreted in `zone`.
    """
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
            f"{name} must be a date such as 2026-12-23, a time such as 2026-12-23T08:00:00Z, "
            "or milliseconds since 1970."
        ) from None


def _other(text: str) -> bytes | int:
    """Parse the counterparty filter, which is an account id or a bank number."""
    if _NUMBER.fullmatch(text) and len(text) < 11:
        return int(text)
    return account_from(text, "other, unless it is a bank number,")


def _one_of(text: str, name: str, known: Mapping[str, Any]) -> Any:
    if text not in known:
        raise _bad(f"{name} must be one of {', '.join(known)}.")
    return known[text]


def _bad(sentence: str) -> Refused:
    return Refused(RejectReason.BAD_REQUEST, sentence)
