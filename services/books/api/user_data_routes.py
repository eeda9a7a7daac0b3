"""Route definitions for references, notes and webhooks."""

from typing import Final

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.route import Route
from tallystick.services.books.api import user_data_schemas as schemas

_HOUSES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_READERS: Final = _HOUSES | {Scope.READ_ACCOUNTS}
_BODY: Final = (
    RejectReason.BAD_REQUEST,
    RejectReason.BAD_FIELD,
    RejectReason.FOREIGN_ACCOUNT,
    RejectReason.NOT_FOUND,
    RejectReason.NOT_READY,
)

KEPT_ROUTES: tuple[Route, ...] = (
    Route(
        "note_references",
        "PUT",
        "/v1/references",
        frozenset({Scope.READ_OWN}),
        "Save your bank's references for its payments. References are searchable and shown "
        "with the payment, but never written to the ledger.",
        schemas.Noted,
        request=schemas.References,
        refusals=_BODY,
    ),
    Route(
        "notes",
        "GET",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "List the notes that your organization has attached to a payment.",
        schemas.Notes,
        refusals=_BODY,
    ),
    Route(
        "write_note",
        "POST",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "Attach a note to a payment. Only your organization can see it.",
        schemas.Note,
        request=schemas.NewNote,
        refusals=_BODY,
    ),
    Route(
        "webhooks",
        "GET",
        "/v1/webhooks",
        _READERS,
        "List your webhooks and the number of pending events for each.",
        schemas.Webhooks,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "add_webhook",
        "POST",
        "/v1/webhooks",
        _READERS,
        "Create a webhook for payment events, signed according to Standard Webhooks. The "
        "URL's host must be on the operator's allowlist.",
        schemas.WebhookSecret,
        request=schemas.NewWebhook,
        refusals=_BODY,
    ),
    Route(
        "remove_webhook",
        "DELETE",
        "/v1/webhooks/{number}",
        _READERS,
        "Delete a webhook and its pending events.",
        schemas.Removed,
        refusals=_BODY,
    ),
    Route(
        "change_webhook_secret",
        "POST",
        "/v1/webhooks/{number}/secret",
        _READERS,
        "Rotate the signing secret. Events are signed with both the new and the previous "
        "secret until the next rotation.",
        schemas.WebhookSecret,
        refusals=_BODY,
    ),
    Route(
        "test_webhook",
        "POST",
        "/v1/webhooks/{number}/test",
        _READERS,
        "Send a test event and report whether it was delivered.",
        schemas.Tested,
        refusals=_BODY,
    ),
    Route(
        "undelivered",
        "GET",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "List undelivered events and the reason for each failure, oldest first.",
        schemas.UndeliveredEvents,
        query=(("after", "Cursor: the value of `next` on the previous page."),),
        refusals=_BODY,
    ),
    Route(
        "send_again",
        "POST",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "Retry all undelivered events now.",
        schemas.SentAgain,
        refusals=_BODY,
    ),
)
