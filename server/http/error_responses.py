"""Turns every error into a problem+json answer (RFC 9457), made from a `RejectReason`: one code, one status, one
sentence.

`type` names the code; `retryable` says whether the same request may succeed later; facts about the refusal are
further members.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.http import request_ids
from tallystick.server.ratelimit.quotas import NOTHING_TAKEN

PROBLEM_TYPE = "https://tallystick.invalid/problems/"
CONTENT_TYPE = "application/problem+json"
RETRY_AFTER_S = 1
"""Seconds after which a client should try again: a quota's moving window is one second long, and a full pool empties
within one."""

_STATUS = {
    RejectReason.UNAUTHENTICATED: 401,
    RejectReason.FORBIDDEN: 403,
    RejectReason.FOREIGN_ACCOUNT: 403,
    RejectReason.NOT_FOUND: 404,
    RejectReason.OVERLOADED: 429,
    RejectReason.QUOTA_SPENT: 429,
    RejectReason.NOT_READY: 503,
    RejectReason.NOT_CONFIRMED: 503,
    RejectReason.NOT_LEADER: 409,
    RejectReason.BELOW_SNAPSHOT: 410,
}

_CHALLENGES = {
    RejectReason.UNAUTHENTICATED: 'Bearer realm="tallystick"',
    RejectReason.FORBIDDEN: 'Bearer realm="tallystick", error="insufficient_scope"',
}
"""Headers that RFC 6750, section 3, requires in answers to clients whose token does not suffice."""

OVERLOAD = frozenset({RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT})
"""Reasons that mean: there is no room now, try again later."""

_TITLES = {
    RejectReason.OVERLOADED: "The node is full.",
    RejectReason.QUOTA_SPENT: "The quota is spent.",
    RejectReason.NOT_READY: "The node cannot take work now.",
}
"""Titles for reasons whose own sentence is about the node as a whole, while the answer is about one request."""


@dataclass(frozen=True, slots=True)
class Voice:
    """The sentences with which a server refuses a request or reports a failure."""

    failed: str = "The node failed to answer; its log has the cause."
    stopped: str = "The node stopped before it could answer."
    titles: Mapping[RejectReason, str] = field(default_factory=lambda: _TITLES)
    """Titles for reasons whose own sentence would say too much."""
    nothing_done: str = NOTHING_TAKEN
    """Last sentence of a refusal: what has become of the request."""
    outcome_open: str = "Whether something was accepted is open: ask any node by account and id."
    """Last sentence of a failure: what may have become of the request, and what to do."""


NODE: Final = Voice()


class TooManyTransactions(Refused):
    """Raised for a request with more transactions than any quota allows. The status is 413; for a single transaction
    that is too large it is 400."""

    def __init__(self, count: int, transactions_max: int) -> None:
        sentence = f"Of this client, a request has at most {transactions_max} transactions, not {count}: send several."
        super().__init__(
            RejectReason.OVERSIZED, sentence, transactions=count, transactions_max=transactions_max
        )


def status_of(reason: RejectReason) -> int:
    """Return the HTTP status of a refusal; 400 unless the reason has its own."""
    return _STATUS.get(reason, 400)


def problem(
    reason: RejectReason,
    detail: str = "",
    status: int | None = None,
    facts: Mapping[str, object] | None = None,
    voice: Voice = NODE,
) -> web.Response:
    """Return the answer for one refusal. Bytes among the facts become hex."""
    status = status or status_of(reason)
    title = voice.titles.get(reason, reason.sentence)
    if reason in voice.titles and detail in ("", reason.sentence):
        detail = f"{title} {voice.nothing_done}"
    body: dict[str, object] = {name: _plain(value) for name, value in (facts or {}).items()}
    body |= {
        "type": PROBLEM_TYPE + reason.code,
        "title": title,
        "status": status,
        "detail": detail or title,
        "code": reason.code,
        "retryable": reason.retryable,
        "request_id": request_ids.current(),
    }
    headers = {}
    if status in (429, 503):
        headers["Retry-After"] = str(RETRY_AFTER_S)
    if reason in _CHALLENGES:
        headers["WWW-Authenticate"] = _CHALLENGES[reason]
    return web.Response(
        body=json.dumps(body).encode(), status=status, content_type=CONTENT_TYPE, headers=headers
    )


def not_now(reason: RejectReason) -> str:
    """Return the sentence for one transaction among several for which there was no room."""
    return f"{_TITLES.get(reason, reason.sentence)} Hand in the same bytes again."


def problem_of(refused: Refused, voice: Voice = NODE) -> web.Response:
    """Return the answer for a `Refused` that was raised."""
    status = 413 if isinstance(refused, TooManyTransactions) else None
    return problem(refused.reason, refused.detail, status, refused.facts, voice)


def problem_of_http(error: web.HTTPException, voice: Voice = NODE) -> web.Response:
    """Return the answer for a refusal by aiohttp itself, in our form."""
    match error:
        case web.HTTPNotFound():
            return problem(RejectReason.NOT_FOUND, "There is no such path.")
        case web.HTTPMethodNotAllowed():
            response = problem(RejectReason.BAD_REQUEST, "This path has other methods.", status=405)
            response.headers[hdrs.ALLOW] = ", ".join(sorted(error.allowed_methods))
            return response
        case web.HTTPRequestEntityTooLarge():
            sentence = (
                f"A request body is at most {bounds.BODY_BYTES_MAX} bytes. {voice.nothing_done}"
            )
            return problem(RejectReason.OVERSIZED, sentence, status=413)
        case web.HTTPRequestTimeout():
            sentence = (
                f"The body did not arrive within {bounds.BODY_READ_S:.0f} s. {voice.nothing_done}"
            )
            return problem(RejectReason.BAD_REQUEST, sentence, status=408)
        case _:
            return problem(RejectReason.BAD_REQUEST, error.reason, status=error.status)


def internal_problem(voice: Voice = NODE) -> web.Response:
    """Return the answer for a bug of ours. It has no details; the log has them."""
    return _unknown("INTERNAL", 500, voice.failed, voice)


def unavailable_problem(voice: Voice = NODE) -> web.Response:
    """Return the answer for a failure from outside (disk, a process that stops) while the request was handled."""
    return _unknown("UNAVAILABLE", 503, voice.stopped, voice)


def unread_problem(voice: Voice = NODE) -> web.Response:
    """Return the answer that replaces one for which there is no room."""
    return _unknown("UNAVAILABLE", 503, "Too many answers wait to be read.", voice)


def _unknown(code: str, status: int, title: str, voice: Voice) -> web.Response:
    body = {
        "type": PROBLEM_TYPE + code,
        "title": title,
        "status": status,
        "detail": f"{title} {voice.outcome_open}",
        "code": code,
        "retryable": True,
        "request_id": request_ids.current(),
    }
    return web.Response(body=json.dumps(body).encode(), status=status, content_type=CONTENT_TYPE)


def _plain(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if value is None or isinstance(value, str | int | float | bool):
        return value
    return str(value)
