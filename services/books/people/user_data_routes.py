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
from tallystick.network.proofs.payment_details import to_payment_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.middleware import Handler
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import Route
from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.schemas import CursorText, Model, PlaceText
from tallystick.services.books.database.cursor import (
    INDEX_MAX,
    LedgerPosition,
    decode_position,
    parse_cursor,
)
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.store import notes, payment_references
from tallystick.services.books.database.store.payment_references import BATCH_MAX
from tallystick.services.books.database.store.tables import NOTE_MAX, TEXT_MAX
from tallystick.services.books.queries.name_lookup import require_readable_account
from tallystick.services.books.queries.pending_events import parse_event_kinds
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.allowlist import validate_webhook_url
from tallystick.services.books.webhooks.delivery import WebhookSender
from tallystick.services.books.webhooks.events import event_time_fields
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
    references: Annotated[list[Reference], Field(min_length=1, max_length=BATCH_MAX)]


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


_INSTITUTION_SCOPES: Final = frozenset({Scope.READ_OWN, Scope.READ_ALL})
_READER_SCOPES: Final = _INSTITUTION_SCOPES | {Scope.READ_ACCOUNTS}
_REFUSALS: Final = (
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
        refusals=_REFUSALS,
    ),
    Route(
        "notes",
        "GET",
        "/v1/payments/{account}/{id}/notes",
        _INSTITUTION_SCOPES,
        "List the notes that your organization has attached to a payment.",
        Notes,
        refusals=_REFUSALS,
    ),
    Route(
        "write_note",
        "POST",
        "/v1/payments/{account}/{id}/notes",
        _INSTITUTION_SCOPES,
        "Attach a note to a payment. Only your organization can see the note.",
        Note,
        request=NewNote,
        refusals=_REFUSALS,
    ),
    Route(
        "webhooks",
        "GET",
        "/v1/webhooks",
        _READER_SCOPES,
        "List your webhooks and the number of pending events for each.",
        Webhooks,
        refusals=(RejectReason.NOT_READY,),
    ),
    Route(
        "add_webhook",
        "POST",
        "/v1/webhooks",
        _READER_SCOPES,
        "Create a webhook for payment events, signed according to Standard Webhooks. The "
        "URL's host must be on the operator's allowlist.",
        WebhookSecret,
        request=NewWebhook,
        refusals=_REFUSALS,
    ),
    Route(
        "remove_webhook",
        "DELETE",
        "/v1/webhooks/{number}",
        _READER_SCOPES,
        "Delete a webhook and its pending events.",
        Removed,
        refusals=_REFUSALS,
    ),
    Route(
        "change_webhook_secret",
        "POST",
        "/v1/webhooks/{number}/secret",
        _READER_SCOPES,
        "Rotate the signing secret. Events are signed with both the new and the previous "
        "secret until the next rotation.",
        WebhookSecret,
        refusals=_REFUSALS,
    ),
    Route(
        "send_test_event",
        "POST",
        "/v1/webhooks/{number}/test",
        _READER_SCOPES,
        "Send a test event and report whether it was delivered.",
        Tested,
        refusals=_REFUSALS,
    ),
    Route(
        "undelivered",
        "GET",
        "/v1/webhooks/{number}/undelivered",
        _READER_SCOPES,
        "List undelivered events and the reason for each failure, oldest first.",
        UndeliveredEvents,
        query=(("after", "Cursor: the value of `next` on the previous page."),),
        refusals=_REFUSALS,
    ),
    Route(
        "send_again",
        "POST",
        "/v1/webhooks/{number}/undelivered",
        _READER_SCOPES,
        "Retry all undelivered events now.",
        SentAgain,
        refusals=_REFUSALS,
    ),
)


P = ParamSpec("P")
T = TypeVar("T")
M = TypeVar("M", bound=BaseModel)

WEBHOOK_SENDER: web.AppKey[WebhookSender] = web.AppKey("sending", WebhookSender)

_PAGE_SIZE: Final = 200


async def save_references(request: web.Request) -> web.Response:
    """Save references for payments from the caller's accounts."""
    body = await _parse_body(request, References)
    references = []
    for entry in body.references:
        payer = bytes.fromhex(entry.account.removeprefix("0x"))
        payment_key = (payer, bytes(to_payment_id(entry.id)))
        references.append((payment_key, entry.reference))
    refuse_card_numbers([text for _, text in references], "a reference")
    viewer = get_viewer(request)

    def require_readable_accounts(snapshot: ReadSnapshot) -> None:
        for account in {account for (account, _), _ in references}:
            require_readable_account(snapshot, viewer, account)

    await run_query(request, require_readable_accounts)
    await _write_durably(
        request, payment_references.store_references, references, request.app[BOOKS].now_ms()
    )
    return _json_response(Noted(noted=len(references)))


async def list_payment_notes(request: web.Request) -> web.Response:
    """Return the notes that the caller's organization has attached to a payment."""
    account = parse_path_bytes(request, "account", 20)
    id_ = parse_path_bytes(request, "id", 32)
    viewer = get_viewer(request)
    keys = request.app[BOOKS].books.keys
    stored_notes = await run_query(
        request, lambda snapshot: notes.list_notes(snapshot.connection, keys, viewer, account, id_)
    )
    return _json_response(Notes(notes=[_serialize_note(note) for note in stored_notes]))


async def create_note(request: web.Request) -> web.Response:
    """Attach a note to a payment."""
    account = parse_path_bytes(request, "account", 20)
    payment_id = parse_path_bytes(request, "id", 32)
    text = (await _parse_body(request, NewNote)).text
    refuse_card_numbers([text], "a note")
    now_ms = request.app[BOOKS].now_ms()
    viewer = get_viewer(request)
    note = await _write_durably(request, notes.add_note, viewer, account, payment_id, text, now_ms)
    return _json_response(_serialize_note(note))


async def list_webhooks(request: web.Request) -> web.Response:
    """Return the caller's webhooks."""
    viewer = get_viewer(request)
    keys = request.app[BOOKS].books.keys
    webhooks = await run_query(
        request, lambda snapshot: subscriptions.list_webhooks(snapshot.connection, keys, viewer)
    )
    return _json_response(
        Webhooks(webhooks=[Webhook(**_serialize_webhook(webhook)) for webhook in webhooks])
    )


async def create_webhook(request: web.Request) -> web.Response:
    """Create a webhook and return it with its signing secret."""
    body = await _parse_body(request, NewWebhook)
    viewer = get_viewer(request)
    validate_webhook_url(body.url, request.app[BOOKS].webhooks)
    account = None if body.account is None else bytes.fromhex(body.account.removeprefix("0x"))

    def read_latest_position(snapshot: ReadSnapshot) -> LedgerPosition:
        if account is not None:
            require_readable_account(snapshot, viewer, account)
        return LedgerPosition(snapshot.as_of.height, INDEX_MAX)

    latest_position = await run_query(request, read_latest_position)
    after = (
        latest_position if body.after is None else parse_cursor(body.after).last_complete_position
    )
    webhook = await _write_durably(
        request,
        subscriptions.create_webhook,
        viewer,
        body.url,
        account,
        after.position,
        request.app[BOOKS].now_ms(),
        parse_event_kinds(body.events),
    )
    return _json_response(WebhookSecret(**_serialize_webhook(webhook), secret=webhook.secrets[0]))


async def delete_webhook(request: web.Request) -> web.Response:
    """Delete one of the caller's webhooks."""
    await _write_durably(
        request, subscriptions.delete_webhook, get_viewer(request), _parse_webhook_number(request)
    )
    return _json_response(Removed(removed=True))


async def rotate_webhook_secret(request: web.Request) -> web.Response:
    """Rotate a webhook's signing secret and return the new one."""
    webhook = await _write_durably(
        request, subscriptions.rotate_secret, get_viewer(request), _parse_webhook_number(request)
    )
    return _json_response(WebhookSecret(**_serialize_webhook(webhook), secret=webhook.secrets[0]))


async def send_test_event(request: web.Request) -> web.Response:
    """Send a test event to a webhook and report whether it was delivered."""
    viewer = get_viewer(request)
    number = _parse_webhook_number(request)
    keys = request.app[BOOKS].books.keys
    webhook = await run_query(
        request,
        lambda snapshot: subscriptions.get_webhook(snapshot.connection, keys, viewer, number),
    )
    time_fields = event_time_fields(unix_ms())
    body = json.dumps({"type": "test", **time_fields, "data": {}}).encode()
    attempt = await request.app[WEBHOOK_SENDER].deliver(webhook, f"test-{time.time_ns()}", body)
    return _json_response(Tested(arrived=not attempt.error, why=attempt.error))


async def list_undelivered_events(request: web.Request) -> web.Response:
    """Return one page of a webhook's undelivered events."""
    viewer = get_viewer(request)
    number = _parse_webhook_number(request)
    vault = request.app[BOOKS].books.keys
    after = (-1, 0)  # a (position, side) before every event
    if "after" in request.query:
        after = subscriptions.parse_event_id(request.query["after"])
    limit = _PAGE_SIZE + 1
    undelivered_events = await run_query(
        request,
        lambda snapshot: subscriptions.list_undelivered(
            snapshot.connection, vault, viewer, number, limit, after
        ),
    )
    events = [
        Undelivered(
            id=subscriptions.format_event_id(event.position, event.side),
            place=str(decode_position(event.position)),
            attempts=event.attempts,
            next_ms=event.next_ms,
            why=event.why,
        )
        for event in undelivered_events[:_PAGE_SIZE]
    ]
    cursor = events[-1].id if len(undelivered_events) > _PAGE_SIZE else None
    return _json_response(UndeliveredEvents(events=events, next=cursor))


async def retry_undelivered_events(request: web.Request) -> web.Response:
    """Schedule all of a webhook's undelivered events for immediate redelivery."""
    now_ms = unix_ms()
    count = await _write_durably(
        request,
        subscriptions.restart_deliveries,
        get_viewer(request),
        _parse_webhook_number(request),
        now_ms,
    )
    return _json_response(SentAgain(events=count))


USER_DATA_HANDLERS: Final[dict[str, Handler]] = {
    "note_references": save_references,
    "notes": list_payment_notes,
    "write_note": create_note,
    "webhooks": list_webhooks,
    "add_webhook": create_webhook,
    "remove_webhook": delete_webhook,
    "change_webhook_secret": rotate_webhook_secret,
    "send_test_event": send_test_event,
    "undelivered": list_undelivered_events,
    "send_again": retry_undelivered_events,
}


async def _write_durably(
    request: web.Request,
    operation: Callable[Concatenate[Connection, Vault, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Run a function in a database write transaction, and return once the commit is durable.

    `operation` receives the connection and the vault that encrypts personal data.
    """
    books = request.app[BOOKS].books
    return await books.database.write_durably(operation, books.keys, *args, **kwargs)


async def _parse_body(request: web.Request, model_type: type[M]) -> M:
    """Parse the request's JSON body as `model_type`. Raise `Refused(BAD_REQUEST)` with the first
    validation error.
    """
    try:
        return model_type.model_validate_json(await request.read())
    except ValidationError as error:
        first_error = error.errors(include_url=False, include_input=False)[0]
        location = ".".join(map(str, first_error["loc"])) or "request body"
        raise Refused(RejectReason.BAD_REQUEST, f"{location}: {first_error['msg']}") from None


def _parse_webhook_number(request: web.Request) -> int:
    text = request.match_info["number"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 9):
        raise Refused(RejectReason.NOT_FOUND, "You have no webhook with this number.")
    return int(text)


def _serialize_note(note: notes.Note) -> Note:
    return Note(text=note.text, author=note.author, written_ms=note.written_ms)


def _serialize_webhook(webhook: subscriptions.Webhook) -> dict[str, Any]:
    return {
        "number": webhook.number,
        "url": webhook.url,
        "account": None if webhook.account is None else webhook.account.hex(),
        "told_up_to": str(decode_position(webhook.position)),
        "waiting": webhook.waiting,
        "given_up": webhook.given_up,
        "state": webhook.state,
        "events": sorted(webhook.kinds),
    }


def _json_response(model: BaseModel) -> web.Response:
    return web.Response(text=model.model_dump_json(), content_type="application/json")
