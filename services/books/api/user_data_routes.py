"""The rows for what people add to the books: references, notes, webhooks."""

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
        "Keep what your bank calls its payments: you find them by it, and see it beside them. It is never on the ledger.",
        schemas.Noted,
        request=schemas.References,
        refusals=_BODY,
    ),
    Route(
        "notes",
        "GET",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "What your own house has written beside a payment.",
        schemas.Notes,
        refusals=_BODY,
    ),
    Route(
        "write_note",
        "POST",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "Write a note beside a payment, for your own house.",
        schemas.Note,
        request=schemas.NewNote,
        refusals=_BODY,
    ),
    Route(
        "webhooks",
        "GET",
        "/v1/webhooks",
        _READERS,
        "Your webhooks, and how much waits for each.",
        schemas.Webhooks,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "add_webhook",
        "POST",
        "/v1/webhooks",
        _READERS,
        "Have payments told to an address, signed as Standard Webhooks has it. The operator names the hosts that may get any.",
        schemas.WebhookSecret,
        request=schemas.NewWebhook,
        refusals=_BODY,
    ),
    Route(
        "remove_webhook",
        "DELETE",
        "/v1/webhooks/{number}",
        _READERS,
        "End a webhook, and what waits for it.",
        schemas.Removed,
        refusals=_BODY,
    ),
    Route(
        "change_webhook_secret",
        "POST",
        "/v1/webhooks/{number}/secret",
        _READERS,
        "Sign with a new secret, and with the present one as well until the next change.",
        schemas.WebhookSecret,
        refusals=_BODY,
    ),
    Route(
        "test_webhook",
        "POST",
        "/v1/webhooks/{number}/test",
        _READERS,
        "Send a test event now, and say whether it arrived.",
        schemas.Tested,
        refusals=_BODY,
    ),
    Route(
        "undelivered",
        "GET",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "Events that have not arrived, the oldest first, and why.",
        schemas.UndeliveredEvents,
        query=(("after", "Cursor: the value of `next` on the previous page."),),
        refusals=_BODY,
    ),
    Route(
        "send_again",
        "POST",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "Send everything that has not arrived again, now.",
        schemas.SentAgain,
        refusals=_BODY,
    ),
)
