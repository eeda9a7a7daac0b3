"""Converts errors to problem+json responses (RFC 9457). Each `RejectReason` has one code, HTTP
status and title.

`type` identifies the code, and `retryable` says whether the same request may succeed later. Details
of a refusal are added as extension members.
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
from tallystick.server.ratelimit.quotas import NOTHING_ACCEPTED

PROBLEM_TYPE = "https://tallystick.invalid/problems/"
CONTENT_TYPE = "application/problem+json"
RETRY_AFTER_S = 1
"""Value of the Retry-After header. Rate limit windows last one second, and a full mempool drains
within that time.
"""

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
    RejectReason.ID_ALREADY_USED: 410,
    RejectReason.WRONG_SHARD: 421,
}

_CHALLENGES = {
    RejectReason.UNAUTHENTICATED: 'Bearer realm="tallystick"',
    RejectReason.FORBIDDEN: 'Bearer realm="tallystick", error="insufficient_scope"',
}
"""WWW-Authenticate headers for missing or insufficient credentials (RFC 6750, section 3)."""

OVERLOAD_REASONS = frozenset({RejectReason.OVERLOADED, RejectReason.QUOTA_SPENT})
"""Reason codes that mean that the server is at capacity and the client should retry later."""

_TITLES = {
    RejectReason.OVERLOADED: "The node is overloaded.",
    RejectReason.QUOTA_SPENT: "The rate limit was exceeded.",
    RejectReason.NOT_READY: "The node is not ready.",
}
"""Titles that replace default messages which describe the whole node instead of one request."""


@dataclass(frozen=True, slots=True)
class ErrorStyle:
    """The server-specific messages used in error responses."""

    failed: str = "The node had an internal error; see its log for the cause."
    stopped: str = "The node stopped before it could respond."
    titles: Mapping[RejectReason, str] = field(default_factory=lambda: _TITLES)
    """Titles that override the default messages of these reason codes."""
    no_effect_note: str = NOTHING_ACCEPTED
    """The last sentence of a refusal, which states that the request had no effect."""
    unknown_outcome_note: str = "The outcome is unknown: query any node by account and id."
    """The last sentence of a failure, which states that the outcome is unknown and what to do."""


NODE_ERROR_STYLE: Final = ErrorStyle()


class TooManyTransactions(Refused):
    """Raised when a request contains more transactions than the client's limits allow. Its status
    is 413, whereas a single oversized transaction gets 400.
    """

    def __init__(self, count: int, transactions_max: int) -> None:
        detail = (
            f"The request has {count} transactions, but this client's limit is {transactions_max} "
            "per request. Split it into several requests."
        )
        super().__init__(
            RejectReason.OVERSIZED, detail, transactions=count, transactions_max=transactions_max
        )


def http_status_for(reason: RejectReason) -> int:
    """Return the HTTP status for a reason code, 400 by default."""
    return _STATUS.get(reason, 400)


def problem(
    reason: RejectReason,
    detail: str = "",
    status: int | None = None,
    facts: Mapping[str, object] | None = None,
    error_style: ErrorStyle = NODE_ERROR_STYLE,
) -> web.Response:
    """Build the problem+json response for a reason code. Bytes in `facts` are encoded as hex."""
    status = status or http_status_for(reason)
    title = error_style.titles.get(reason, reason.sentence)
    if reason in error_style.titles and detail in ("", reason.sentence):
        detail = f"{title} {error_style.no_effect_note}"
    body: dict[str, object] = {name: _to_json_value(value) for name, value in (facts or {}).items()}
    body |= {
        "type": PROBLEM_TYPE + reason.code,
        "title": title,
        "status": status,
        "detail": detail or title,
        "code": reason.code,
        "retryable": reason.retryable,
        "request_id": request_ids.current_id(),
    }
    headers = {}
    if status in (429, 503):
        headers["Retry-After"] = str(RETRY_AFTER_S)
    if reason in _CHALLENGES:
        headers["WWW-Authenticate"] = _CHALLENGES[reason]
    return web.Response(
        body=json.dumps(body).encode(), status=status, content_type=CONTENT_TYPE, headers=headers
    )


def retry_later_message(reason: RejectReason) -> str:
    """Return the message for a transaction in a batch that was refused for lack of capacity."""
    return f"{_TITLES.get(reason, reason.sentence)} Submit the same bytes again."


def problem_from_refusal(
    refusal: Refused, error_style: ErrorStyle = NODE_ERROR_STYLE
) -> web.Response:
    """Convert a `Refused` exception to a problem+json response."""
    status = 413 if isinstance(refusal, TooManyTransactions) else None
    return problem(refusal.reason, refusal.detail, status, refusal.facts, error_style)


def problem_from_http_error(
    error: web.HTTPException, error_style: ErrorStyle = NODE_ERROR_STYLE
) -> web.Response:
    """Convert an aiohttp HTTP exception to a problem+json response."""
    match error:
        case web.HTTPNotFound():
            return problem(RejectReason.NOT_FOUND, "There is no such path.")
        case web.HTTPMethodNotAllowed():
            response = problem(
                RejectReason.BAD_REQUEST,
                "This path does not support the request method.",
                status=405,
            )
            response.headers[hdrs.ALLOW] = ", ".join(sorted(error.allowed_methods))
            return response
        case web.HTTPRequestEntityTooLarge():
            detail = (
                f"The request body exceeds {bounds.BODY_BYTES_MAX} bytes. "
                f"{error_style.no_effect_note}"
            )
            return problem(RejectReason.OVERSIZED, detail, status=413)
        case web.HTTPRequestTimeout():
            detail = (
                f"The body did not arrive within {bounds.BODY_READ_S:.0f} s. "
                f"{error_style.no_effect_note}"
            )
            return problem(RejectReason.BAD_REQUEST, detail, status=408)
        case _:
            return problem(RejectReason.BAD_REQUEST, error.reason, status=error.status)


def internal_error_response(error_style: ErrorStyle = NODE_ERROR_STYLE) -> web.Response:
    """Return a 500 response for an internal error. The details appear only in the log."""
    return _unknown_outcome_response("INTERNAL", 500, error_style.failed, error_style)


def service_unavailable_response(error_style: ErrorStyle = NODE_ERROR_STYLE) -> web.Response:
    """Return a 503 response for a failure during the request, such as a disk error or shutdown."""
    return _unknown_outcome_response("UNAVAILABLE", 503, error_style.stopped, error_style)


def send_backlog_full_response(error_style: ErrorStyle = NODE_ERROR_STYLE) -> web.Response:
    """Return the 503 response for when clients have left too much response data unread."""
    return _unknown_outcome_response(
        "UNAVAILABLE", 503, "Too many responses are waiting to be read.", error_style
    )


def _unknown_outcome_response(
    code: str, status: int, title: str, error_style: ErrorStyle
) -> web.Response:
    body = {
        "type": PROBLEM_TYPE + code,
        "title": title,
        "status": status,
        "detail": f"{title} {error_style.unknown_outcome_note}",
        "code": code,
        "retryable": True,
        "request_id": request_ids.current_id(),
    }
    return web.Response(body=json.dumps(body).encode(), status=status, content_type=CONTENT_TYPE)


def _to_json_value(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if value is None or isinstance(value, str | int | float | bool):
        return value
    return str(value)
