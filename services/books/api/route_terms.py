"""The scopes, reason codes and query parameters that several routes of the books API share."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.services.books.api.query_parameters import MIN_HEIGHT

INSTITUTIONS: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
"""Banks and supervisors, but not a token that is bound to accounts."""
READERS: Final = INSTITUTIONS | {Scope.READ_ACCOUNTS}
OFFICERS: Final = frozenset({Scope.COMPLIANCE})

SEARCH_REFUSALS: Final = (RejectReason.BAD_REQUEST, RejectReason.BAD_FIELD, RejectReason.NOT_READY)
LOOKUP_REFUSALS: Final = (*SEARCH_REFUSALS, RejectReason.NOT_FOUND)
ACCOUNT_REFUSALS: Final = (*LOOKUP_REFUSALS, RejectReason.FOREIGN_ACCOUNT)

MIN_HEIGHT_PARAM: Final = {
    MIN_HEIGHT: "Respond with 503 unless this block has been indexed. Pass a receipt's height to "
    "read your own writes."
}
ASSET_PARAM: Final = {"asset": "An asset code, such as USD."}
BEFORE_PARAM: Final = {"before": "Return only entries before this position, such as 48210-17."}
LIMIT_PARAM: Final = {"limit": "Page size, 1 to 200. Default: 50."}
DECIMAL_PARAM: Final = {
    "decimal": "comma or point: format CSV for a spreadsheet that uses this decimal separator."
}
TIME_RANGE_PARAMS: Final = {
    "since": "Start of the period: a date or time in the network's time zone, or Unix milliseconds.",
    "until": "End of the period (exclusive), in the same formats as `since`.",
}
PERIOD_PARAMS: Final = {
    "period": "A year, month or day: 2026, 2026-12 or 2026-12-23. Business dates for an asset with "
    "a calendar, and otherwise days in the network's time zone.",
    "since": "Alternative to `period`: the start as a date, a time or Unix milliseconds.",
    "until": TIME_RANGE_PARAMS["until"],
    "first_height": "Alternative to `period`: the first block.",
    "last_height": "The last block (inclusive).",
}
"""The period of a statement."""
