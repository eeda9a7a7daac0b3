"""Schemas, routes and handlers for data that users add to the books service: references, notes and
webhooks. Writes are durable before the response is sent.
"""

import json
import time
from collections.abc import Callable
from typing import Annotated, Any, Concatenate, Final, Literal, ParamSpec, TypeVar

from aiohttp import web
from pydantic import BaseModel, Field, StringConstraints, ValidationError
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.network.proofs.payment_details import id_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.parameters import path_bytes
from tallystick.server.http.route import Route
from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.dependencies import BOOKS, ask, viewer_in
from tallystick.services.books.api.schemas import CursorText, Model, PlaceText
from tallystick.services.books.api.webhook_events import event_time_fields
from tallystick.services.books.cursor import INDEX_MAX, Place, parse_cursor, place_at
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.pending_events import parse_event_kinds
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import notes, payment_references
from tallystick.services.books.store.payment_references import TOGETHER_MAX
from tallystick.services.books.store.tables import NOTE_MAX, TEXT_MAX
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.allowlist import target_of
from tallystick.services.books.webhooks.delivery import WebhookSender
from tallystick.services.personal_data.vault import Vault

AccountText = Annotated[str, StringConstraints(pattern=r"^(0x)?[0-9a-fA-F]{40}$")]
IdText = Annotated[str, StringConstraints(min_length=1, max_length=200)]


class Reference(Model):
    """The reference that the payer's bank assigns to a payment."""

    account: AccountText
    id: IdText
    """The payment id: 32 bytes in hex, or the text from which the payer's wallet derived it."""
    reference: Annotated[str, StringConstraints(min_length=1, max_length=TEXT_MAX)]


class References(Model):
    references: Annotated[list[Reference], Field(min_length=1, max_length=TOGETHER_MAX)]


class Noted(Model):
    """The number of references saved."""

    noted: int


class NewNote(Model):
    text: Annotated[str, StringConstraints(min_length=1, max_length=NOTE_MAX)]


class Note(Model):
    text: str
    author: str
    written_ms: int


class Notes(Model):
    notes: list[Note]


class NewWebhook(Model):
    url: Annotated[str, StringConstraints(min_length=1, max_length=1_024)]
    account: AccountText | None = None
    """Send only this account's payments; null for all payments that you may see."""
    after: PlaceText | CursorText | None = None
    """Start after this position; null to start with new payments. A `cursor` starts with all events
    of its payment.
    """
    events: list[Literal["payment", "authorization", "deal"]] = ["payment"]
    """The kinds of events to send."""


class Webhook(Model):
    """A subscription that delivers payment events to a URL."""

    number: int
    url: str
    account: Hex | None
    told_up_to: PlaceText
    waiting: int
    """The number of undelivered events that will be retried."""
    given_up: int
    """The number of failed events that are retried only on request."""
    state: str
    """`active`, `paused` (after `Retry-After`) or `disabled` (after 410 Gone)."""
    events: list[str]


class WebhookSecret(Webhook):
    """A webhook with its signing secret. The secret is shown only once."""

    secret: str


class Webhooks(Model):
    webhooks: list[Webhook]


class Undelivered(Model):
    """A webhook event that has not been delivered."""

    id: str
    """The value of the event's `webhook-id` header."""
    place: PlaceText
    attempts: int
    next_ms: int | None
    """Time of the next attempt; null if automatic retries have stopped."""
    why: str


class UndeliveredEvents(Model):
    events: list[Undelivered]
    next: str | None
    """Pass this as `after` to get the next page; null on the last page."""


class SentAgain(Model):
    events: int


class Tested(Model):
    """Whether a test event was delivered, and the reason if it was not."""

    arrived: bool
    why: str


class Removed(Model):
    removed: bool


_HOUSES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_READERS: Final = _HOUSES | {Scope.READ_ACCOUNTS}
_BODY: Final = (
    RejectReason.BAD_REQUEST,
    RejectReason.BAD_FIELD,
    RejectReason.FOREIGN_ACCOUNT,
    RejectReason.NOT_FOUND,
    RejectReason.NOT_READY,
)

USER_DATA_ROUTES: tuple[Route, ...] = (
    Route(
        "note_references",
        "PUT",
        "/v1/references",
        frozenset({Scope.READ_OWN}),
        "Save your bank's references for its payments. References are searchable and shown "
        "with the payment, but never written to the ledger.",
        Noted,
        request=References,
        refusals=_BODY,
    ),
    Route(
        "notes",
        "GET",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "List the notes that your organization has attached to a payment.",
        Notes,
        refusals=_BODY,
    ),
    Route(
        "write_note",
        "POST",
        "/v1/payments/{account}/{id}/notes",
        _HOUSES,
        "Attach a note to a payment. Only your organization can see the note.",
        Note,
        request=NewNote,
        refusals=_BODY,
    ),
    Route(
        "webhooks",
        "GET",
        "/v1/webhooks",
        _READERS,
        "List your webhooks and the number of pending events for each.",
        Webhooks,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "add_webhook",
        "POST",
        "/v1/webhooks",
        _READERS,
        "Create a webhook for payment events, signed according to Standard Webhooks. The "
        "URL's host must be on the operator's allowlist.",
        WebhookSecret,
        request=NewWebhook,
        refusals=_BODY,
    ),
    Route(
        "remove_webhook",
        "DELETE",
        "/v1/webhooks/{number}",
        _READERS,
        "Delete a webhook and its pending events.",
        Removed,
        refusals=_BODY,
    ),
    Route(
        "change_webhook_secret",
        "POST",
        "/v1/webhooks/{number}/secret",
        _READERS,
        "Rotate the signing secret. Events are signed with both the new and the previous "
        "secret until the next rotation.",
        WebhookSecret,
        refusals=_BODY,
    ),
    Route(
        "test_webhook",
        "POST",
        "/v1/webhooks/{number}/test",
        _READERS,
        "Send a test event and report whether it was delivered.",
        Tested,
        refusals=_BODY,
    ),
    Route(
        "undelivered",
        "GET",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "List undelivered events and the reason for each failure, oldest first.",
        UndeliveredEvents,
        query=(("after", "Cursor: the value of `next` on the previous page."),),
        refusals=_BODY,
    ),
    Route(
        "send_again",
        "POST",
        "/v1/webhooks/{number}/undelivered",
        _READERS,
        "Retry all undelivered events now.",
        SentAgain,
        refusals=_BODY,
    ),
)


P = ParamSpec("P")
T = TypeVar("T")
M = TypeVar("M", bound=BaseModel)

SENDING: web.AppKey[WebhookSender] = web.AppKey("sending", WebhookSender)

_SHOWN_MAX: Final = 200


async def note_references(request: web.Request) -> web.Response:
    """Save references for payments from the caller's accounts."""
    body = await _body(request, References)
    named = [
        ((bytes.fromhex(each.account.removeprefix("0x")), bytes(id_of(each.id))), each.reference)
        for each in body.references
    ]
    refuse_card_numbers([text for _, text in named], "a reference")
    viewer = viewer_in(request)

    def own(look: ReadSnapshot) -> None:
        for account in {account for (account, _), _ in named}:
            require_readable_account(look, viewer, account)

    await ask(request, own)
    await _keep(request, payment_references.store_references, named, request.app[BOOKS].now_ms())
    return _answer(Noted(noted=len(named)))


async def list_payment_notes(request: web.Request) -> web.Response:
    """Return the notes that the caller's organization has attached to a payment."""
    account, id_ = path_bytes(request, "account", 20), path_bytes(request, "id", 32)
    viewer, keys = viewer_in(request), request.app[BOOKS].books.keys
    found = await ask(
        request, lambda look: notes.notes_for(look.connection, keys, viewer, account, id_)
    )
    return _answer(Notes(notes=[_note(each) for each in found]))


async def write_note(request: web.Request) -> web.Response:
    """Attach a note to a payment."""
    account, id_ = path_bytes(request, "account", 20), path_bytes(request, "id", 32)
    text = (await _body(request, NewNote)).text
    refuse_card_numbers([text], "a note")
    now_ms = request.app[BOOKS].now_ms()
    return _answer(
        _note(await _keep(request, notes.write, viewer_in(request), account, id_, text, now_ms))
    )


async def list_webhooks(request: web.Request) -> web.Response:
    """Return the caller's webhooks."""
    viewer, keys = viewer_in(request), request.app[BOOKS].books.keys
    found = await ask(request, lambda look: subscriptions.of(look.connection, keys, viewer))
    return _answer(Webhooks(webhooks=[Webhook(**_webhook(each)) for each in found]))


async def add_webhook(request: web.Request) -> web.Response:
    """Create a webhook and return it with its signing secret."""
    body, viewer = await _body(request, NewWebhook), viewer_in(request)
    target_of(body.url, request.app[BOOKS].webhooks)
    account = None if body.account is None else bytes.fromhex(body.account.removeprefix("0x"))

    def begin(look: ReadSnapshot) -> Place:
        if account is not None:
            require_readable_account(look, viewer, account)
        return Place(look.as_of.height, INDEX_MAX)

    newest = await ask(request, begin)
    after = newest if body.after is None else parse_cursor(body.after).last_complete
    made = await _keep(
        request,
        subscriptions.add,
        viewer,
        body.url,
        account,
        after.position,
        request.app[BOOKS].now_ms(),
        parse_event_kinds(body.events),
    )
    return _answer(WebhookSecret(**_webhook(made), secret=made.secrets[0]))


async def remove_webhook(request: web.Request) -> web.Response:
    """Delete one of the caller's webhooks."""
    await _keep(request, subscriptions.remove, viewer_in(request), _number(request))
    return _answer(Removed(removed=True))


async def change_secret(request: web.Request) -> web.Response:
    """Rotate a webhook's signing secret and return the new one."""
    made = await _keep(request, subscriptions.rotate_secret, viewer_in(request), _number(request))
    return _answer(WebhookSecret(**_webhook(made), secret=made.secrets[0]))


async def test_webhook(request: web.Request) -> web.Response:
    """Send a test event to a webhook and report whether it was delivered."""
    viewer, number, keys = viewer_in(request), _number(request), request.app[BOOKS].books.keys
    webhook = await ask(
        request, lambda look: subscriptions.one(look.connection, keys, viewer, number)
    )
    now = event_time_fields(unix_ms())
    body = json.dumps({"type": "test", **now, "data": {}}).encode()
    sent = await request.app[SENDING].attempt(webhook, f"test-{time.time_ns()}", body)
    return _answer(Tested(arrived=not sent.why, why=sent.why))


async def undelivered(request: web.Request) -> web.Response:
    """Return one page of a webhook's undelivered events."""
    viewer, number, keys = viewer_in(request), _number(request), request.app[BOOKS].books.keys
    after = (
        subscriptions.event_from(request.query["after"]) if "after" in request.query else (-1, 0)
    )
    most = _SHOWN_MAX + 1
    found = await ask(
        request,
        lambda look: subscriptions.undelivered(look.connection, keys, viewer, number, most, after),
    )
    events = [
        Undelivered(
            id=subscriptions.event_id(each.position, each.side),
            place=str(place_at(each.position)),
            attempts=each.attempts,
            next_ms=each.next_ms,
            why=each.why,
        )
        for each in found[:_SHOWN_MAX]
    ]
    cursor = events[-1].id if len(found) > _SHOWN_MAX else None
    return _answer(UndeliveredEvents(events=events, next=cursor))


async def send_again(request: web.Request) -> web.Response:
    """Schedule all of a webhook's undelivered events for immediate redelivery."""
    now_ms = unix_ms()
    count = await _keep(
        request, subscriptions.send_again, viewer_in(request), _number(request), now_ms
    )
    return _answer(SentAgain(events=count))


USER_DATA_HANDLERS: Final[dict[str, Handler]] = {
    "note_references": note_references,
    "notes": list_payment_notes,
    "write_note": write_note,
    "webhooks": list_webhooks,
    "add_webhook": add_webhook,
    "remove_webhook": remove_webhook,
    "change_webhook_secret": change_secret,
    "test_webhook": test_webhook,
    "undelivered": undelivered,
    "send_again": send_again,
}


async def _keep(
    request: web.Request,
    work: Callable[Concatenate[Connection, Vault, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Run a function in a database write transaction, and return once the commit is durable.

    `work` receives the connection and the vault that encrypts personal data.
    """
    books = request.app[BOOKS].books
    return await books.database.keep(work, books.keys, *args, **kwargs)


async def _body(request: web.Request, shape: type[M]) -> M:
    """Parse the request's JSON body as `shape`. Raise `Refused(BAD_REQUEST)` with the first
    validation error.
    """
    try:
        return shape.model_validate_json(await request.read())
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        where = ".".join(map(str, first["loc"])) or "request body"
        raise Refused(RejectReason.BAD_REQUEST, f"{where}: {first['msg']}") from None


def _number(request: web.Request) -> int:
    text = request.match_info["number"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 9):
        raise Refused(RejectReason.NOT_FOUND, "You have no webhook with this number.")
    return int(text)


def _note(note: notes.Note) -> Note:
    return Note(text=note.text, author=note.author, written_ms=note.written_ms)


def _webhook(webhook: subscriptions.Webhook) -> dict[str, Any]:
    return {
        "number": webhook.number,
        "url": webhook.url,
        "account": None if webhook.account is None else webhook.account.hex(),
        "told_up_to": str(place_at(webhook.position)),
        "waiting": webhook.waiting,
        "given_up": webhook.given_up,
        "state": webhook.state,
        "events": sorted(webhook.kinds),
    }


def _answer(model: BaseModel) -> web.Response:
    return web.Response(text=model.model_dump_json(), content_type="application/json")
