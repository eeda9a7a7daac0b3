"""Route definitions for fraud alerts. Customer tokens cannot access them."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api import fraud_alert_schemas as schemas
from tallystick.services.books.api.query_parameters import MIN_HEIGHT

_HOUSES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.NOT_READY)
_LEAST: Final = (
    MIN_HEIGHT,
    "Respond with 503 unless this block has been indexed. Its fraud scores may arrive later.",
)

NOTICES_ROUTES: Final = (
    Route(
        "notices",
        "GET",
        "/v1/notices",
        _HOUSES,
        "List payments with a high fraud score, with the reasons, newest first. A bank sees "
        "payments from its own accounts; a supervisor sees all.",
        schemas.PageOfNotices,
        query=(
            (
                "judged",
                (
                    "false: only alerts without a disposition from your organization. true: only "
                    "alerts with one."
                ),
            ),
            (
                "since",
                (
                    "Start of the period: a date or time in the network's time zone, or Unix "
                    "milliseconds."
                ),
            ),
            ("until", "End of the period (exclusive), in the same formats as `since`."),
            ("before", "Cursor: the value of `next` on the previous page."),
            ("limit", "Page size, 1 to 200. Default: 50."),
            _LEAST,
        ),
        refusals=_REFUSALS,
    ),
    Route(
        "notice",
        "GET",
        "/v1/notices/{place}",
        _HOUSES,
        "Get the fraud alert for the payment at a position. A held payment has one even if "
        "its score is low.",
        schemas.OneNotice,
        query=(_LEAST,),
        refusals=(*_REFUSALS, RejectReason.NOT_FOUND),
    ),
    Route(
        "give_verdict",
        "PUT",
        "/v1/notices/{place}/verdict",
        frozenset({Scope.COMPLIANCE}),
        "Record whether a flagged payment was fraud. The previous disposition stays in the "
        "alert's history. Also requires read:own or read:all.",
        schemas.Verdict,
        request=schemas.NewVerdict,
        refusals=(*_REFUSALS, RejectReason.NOT_FOUND),
    ),
)
