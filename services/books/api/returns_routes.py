"""The route and response schema for the returned amount of an incoming payment."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api.query_parameters import MIN_HEIGHT
from tallystick.services.books.api.schemas import AsOf, Minor, Model


class Returned(Model):
    """The amount of a payment that the account's bank has returned with a pacs.004."""

    settled_minor: Minor
    pending_minor: Minor
    """Ordered but not final. It may still fail."""
    as_of: AsOf


RETURNS_ROUTES: Final = (
    Route(
        "returned",
        "GET",
        "/v1/accounts/{account}/returns/{place}",
        frozenset({Scope.READ_OWN, Scope.READ_ALL, Scope.READ_ACCOUNTS}),
        "Get the amount of an incoming payment that the account's bank has returned with a "
        "pacs.004.",
        Returned,
        query=((MIN_HEIGHT, "Respond with 503 unless this block has been indexed."),),
        refusals=(
            RejectReason.BAD_REQUEST,
            RejectReason.BAD_FIELD,
            RejectReason.NOT_READY,
            RejectReason.FOREIGN_ACCOUNT,
            RejectReason.NOT_FOUND,
        ),
    ),
)
