"""The rows for a bank's directory of payees. Names travel in bodies: addresses end up in logs."""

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
        "Your bank's directory of payees, the newest entries first.",
        schemas.Payees,
        query=(
            ("older_than", "Only entries before this one, as `next` names it."),
            ("ended", "`true`: also entries that were replaced or removed."),
        ),
        refusals=_REFUSALS,
    ),
    Route(
        "find_payees",
        "POST",
        "/v1/payees/find",
        _OWN,
        "Say whom names, IBANs or account numbers mean in your bank's directory.",
        schemas.FoundPayees,
        request=schemas.WantedPayees,
        refusals=_REFUSALS,
    ),
    Route(
        "add_payees",
        "POST",
        "/v1/payees",
        _OWN,
        "Put payees into your bank's directory, all or none. Also requires the scope submit, and gateway if your bank runs an ISO 20022 gateway.",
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
