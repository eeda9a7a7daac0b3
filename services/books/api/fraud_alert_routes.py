"""The rows for what a fraud model has noticed. No token of a customer opens them."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api import fraud_alert_schemas as schemas
from tallystick.services.books.api.query_parameters import MIN_HEIGHT

_HOUSES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY)
_LEAST: Final = (MIN_HEIGHT, "The answer knows this block, or is 503. Its scores may come later.")

NOTICES_ROUTES: Final = (
    Route(
        "notices",
        "GET",
        "/v1/notices",
        _HOUSES,
        "Payments with a high fraud score and its reasons, the newest first: those that your bank's accounts made, or everybody's.",
        schemas.PageOfNotices,
        query=(
            (
                "judged",
                "false: only those on which your house has given no verdict; true: the others.",
            ),
            ("since", "A day, a time or milliseconds since 1970, in the network's time zone."),
            ("until", "The same; this moment is left out."),
            ("before", "A place, as `next` names it: only what stands in front of it."),
            ("limit", "1 to 200 on a page; by default 50."),
            _LEAST,
        ),
        refusals=_REFUSALS,
    ),
    Route(
        "notice",
        "GET",
        "/v1/notices/{place}",
        _HOUSES,
        "The notice of the payment at a place. One that waits has one even if its score is low.",
        schemas.OneNotice,
        query=(_LEAST,),
        refusals=(*_REFUSALS, RejectReason.NOT_FOUND),
    ),
    Route(
        "give_verdict",
        "PUT",
        "/v1/notices/{place}/verdict",
        frozenset({Scope.COMPLIANCE}),
        "Record whether a flagged payment was fraud. The previous verdict stays in the notice's history. Also requires read:own or read:all.",
        schemas.Verdict,
        request=schemas.NewVerdict,
        refusals=(*_REFUSALS, RejectReason.NOT_FOUND),
    ),
)
