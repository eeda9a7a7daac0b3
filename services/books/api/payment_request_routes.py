"""The route and response schema for the payments of a payment request."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.api.schemas import AsOf, Line, Minor, Model, PlaceText


class ProcessingPayment(Model):
    """A payment for the request that is ordered but not final. It may still fail."""

    asset: str
    exponent: int
    amount_minor: Minor
    until_ms: int
    """The payment cannot settle after this time."""


class RequestPayments(Model):
    """The payments into an account that refer to one payment request."""

    lines: list[Line]
    """Settled payments, oldest first."""
    next: PlaceText | None
    """Pass it as `after` to get the next page; null on the last page."""
    processing: list[ProcessingPayment]
    as_of: AsOf


REQUESTS_ROUTES: Final = (
    Route(
        "request_payments",
        "GET",
        "/v1/accounts/{account}/requests/{commitment}",
        frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS}),
        "List the settled and pending payments for one of the account's payment requests.",
        RequestPayments,
        query=(
            ("after", "A position: return only later payments."),
            (MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),
        ),
        refusals=(
            RejectReason.BAD_REQUEST,
            RejectReason.BAD_FIELD,
            RejectReason.NOT_READY,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.NOT_FOUND,
        ),
    ),
)
