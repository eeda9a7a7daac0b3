"""Route definitions for a bank's payee directory. Names are sent in request bodies, because URLs
end up in logs.
"""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api import payees_schemas as schemas
from tallystick.services.books.api.user_data_schemas import Removed

_OWN: Final = frozenset({Scope.READ_OWN})
_REFUSALS: Final = (
    RejectReason.BAD_REQUEST,
    RejectReason.BAD_FIELD,
    RejectReason.NOT_FOUND,
    RejectReason.NOT_READY,
)

PAYEES_ROUTES: Final = (
    Route(
        "payees",
        "GET",
        "/v1/payees",
        _OWN,
        "List your bank's payee directory, newest first.",
        schemas.Payees,
        query=(
            ("older_than", "Cursor: the value of `next` on the previous page."),
            ("ended", "`true` to include replaced and removed entries."),
        ),
        refusals=_REFUSALS,
    ),
    Route(
        "find_payees",
        "POST",
        "/v1/payees/find",
        _OWN,
        "Look up payees in your bank's directory by name, IBAN or account number.",
        schemas.FoundPayees,
        request=schemas.WantedPayees,
        refusals=_REFUSALS,
    ),
    Route(
        "add_payees",
        "POST",
        "/v1/payees",
        _OWN,
        "Add payees to your bank's directory atomically. Also requires the scope submit, and "
        "gateway if your bank runs an ISO 20022 gateway.",
        schemas.AddedPayees,
        request=schemas.NewPayees,
        refusals=_REFUSALS,
    ),
    Route(
        "remove_payee",
        "DELETE",
        "/v1/payees/{payee}",
        _OWN,
        "Remove a payee from your bank's directory. Also requires the scope submit, and gateway if your bank runs an ISO 20022 gateway.",
        Removed,
        refusals=_REFUSALS,
    ),
)
