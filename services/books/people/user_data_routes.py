"""Schemas, routes and handlers for data that users add to the books service: references, notes and
webhooks. Writes are durable before the response is sent.
"""

import json
import time
from collections.abc import Callable
from typing import Annotated, Any, Concatenate, Final, Literal, ParamSpec, TypeVar

from aiohttp import web
from pydantic import FailFast, Field, StringConstraints
from sqlalchemy import Connection

from tallystick.common.clock import unix_ms
from tallystick.network.card_numbers import refuse_card_numbers
from tallystick.network.proofs.payment_details import to_payment_id
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.server.http.json_body import parse_json_body
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.schemas import Hex, Model
from tallystick.services.books.api.dependencies import BOOKS, get_viewer, run_query
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import ACCOUNT_REFUSALS, INSTITUTIONS, READERS
from tallystick.services.books.api.schemas import CursorText, PlaceText
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.allowlist import validate_webhook_url
from tallystick.services.books.webhooks.delivery import WebhookSender
from tallystick.services.books.webhooks.events import event_time_fields
from tallystick.services.database.cursor import (
    INDEX_MAX,
    LedgerPosition,
    decode_position,
    parse_cursor,
)
from tallystick.services.database.queries.name_lookup import require_readable_account
from tallystick.services.database.queries.pending_events import parse_event_kinds
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store import notes, payment_references
from tallystick.services.database.store.approvals import visibility_condition
from tallystick.services.database.store.payment_references import BATCH_MAX
from tallystick.services.database.tables.user_data import NOTE_MAX, TEXT_MAX
from tallystick.services.database.visibility import Viewer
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
    """Send only this account's payments; null for all payments that you have access to."""
    after: PlaceText | CursorText | None = None
    """Start after this position; null to start with new payments. If you pass an entry's `cursor`,
    delivery starts with all events of that entry's payment.
    """
    events: Annotated[list[Literal["payment", "authorization", "deal", "approval"]], FailFast()] = [
        "payment"
    ]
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


class RegisteredWebhook(Webhook):
    """A webhook after its registration. Its signing secret is shown only once."""

    secret: str | None
    """Null if the webhook was already registered."""


class Webhooks(Model):
    webhooks: list[Webhook]


class Undelivered(Model):
    """A webhook event that has not been delivered."""

    id: str
    """The value of the event's `webhook-id` header."""
    place: PlaceText
    """The event's ledger position, or 0-0 for an approval's event."""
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


ROUTES: Final = BooksRouteTable(refusals=ACCOUNT_REFUSALS, checks_query=False)


P = ParamSpec("P")
T = TypeVar("T")

WEBHOOK_SENDER: web.AppKey[WebhookSender] = web.AppKey("sending", WebhookSender)

_PAGE_SIZE: Final = 200


@ROUTES.add(
    "note_references", "PUT /v1/references", frozenset({Scope.READ_OWN}), request=References
)
async def save_references(request: web.Request) -> Noted:
    """Save your bank's references for its payments. References are searchable and shown with the
    payment, but never written to the ledger.
    """
    body = await parse_json_body(request, References)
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
    deps = request.app[BOOKS]
    await deps.books.database.write_durably(
        payment_references.store_references, deps.books.keys, references, deps.now_ms()
    )
    return Noted(noted=len(references))


@ROUTES.add("notes", "GET /v1/payments/{account}/{id}/notes", INSTITUTIONS, logs_access=True)
async def list_payment_notes(request: web.Request) -> Notes:
    """List the notes that your organization has attached to a payment."""
    account = parse_path_bytes(request, "account", 20)
    id_ = parse_path_bytes(request, "id", 32)
    stored_notes = await _read_own(request, notes.list_notes, account, id_)
    return Notes(notes=[Note.model_validate(note, from_attributes=True) for note in stored_notes])


@ROUTES.add("write_note", "POST /v1/payments/{account}/{id}/notes", INSTITUTIONS, request=NewNote)
async def create_note(request: web.Request) -> Note:
    """Attach a note to a payment. Only your organization can see the note."""
    account = parse_path_bytes(request, "account", 20)
    payment_id = parse_path_bytes(request, "id", 32)
    text = (await parse_json_body(request, NewNote)).text
    refuse_card_numbers([text], "a note")
    now_ms = request.app[BOOKS].now_ms()
    note = await _write_own(request, notes.add_note, account, payment_id, text, now_ms)
    return Note.model_validate(note, from_attributes=True)


@ROUTES.add("webhooks", "GET /v1/webhooks", READERS, refusals=(RejectReason.NOT_READY,))
async def list_webhooks(request: web.Request) -> Webhooks:
    """List your webhooks and the number of pending events for each."""
    webhooks = await _read_own(request, subscriptions.list_webhooks)
    return Webhooks(webhooks=[Webhook(**_serialize_webhook(webhook)) for webhook in webhooks])


@ROUTES.add("add_webhook", "POST /v1/webhooks", READERS, request=NewWebhook)
async def create_webhook(request: web.Request) -> RegisteredWebhook:
    """Create a webhook for payment events, signed according to Standard Webhooks. The URL's host
    must be on the operator's allowlist. If you have a webhook with the same URL, account and
    events, it is returned without its secret, and resumes if it was disabled.
    """
    body = await parse_json_body(request, NewWebhook)
    viewer = get_viewer(request)
    validate_webhook_url(body.url, request.app[BOOKS].webhooks)
    account = None if body.account is None else bytes.fromhex(body.account.removeprefix("0x"))

    def read_latest_position(snapshot: ReadSnapshot) -> LedgerPosition:
        if account is not None:
            require_readable_account(snapshot, viewer, account)
        return LedgerPosition(snapshot.as_of.height, INDEX_MAX)

    ledger_kinds = [kind for kind in body.events if kind != subscriptions.APPROVAL]
    if len(ledger_kinds) < len(body.events):
        visibility_condition(viewer)
    else:
        parse_event_kinds(ledger_kinds)
    latest_position = await run_query(request, read_latest_position)
    after = (
        latest_position if body.after is None else parse_cursor(body.after).last_complete_position
    )
    webhook, is_new = await _write_own(
        request,
        subscriptions.create_webhook,
        body.url,
        account,
        after.position,
        request.app[BOOKS].now_ms(),
        frozenset(body.events),
    )
    # A stolen token must not reveal the secret that the receiver trusts.
    secret = webhook.secrets[0] if is_new else None
    return RegisteredWebhook(**_serialize_webhook(webhook), secret=secret)


@ROUTES.add("remove_webhook", "DELETE /v1/webhooks/{number}", READERS)
async def delete_webhook(request: web.Request) -> Removed:
    """Delete a webhook and its pending events."""
    await _write_own(request, subscriptions.delete_webhook, _parse_webhook_number(request))
    return Removed(removed=True)


@ROUTES.add("change_webhook_secret", "POST /v1/webhooks/{number}/secret", READERS)
async def rotate_webhook_secret(request: web.Request) -> WebhookSecret:
    """Rotate the signing secret. Events are signed with both the new and the previous secret until
    the next rotation.
    """
    webhook = await _write_own(request, subscriptions.rotate_secret, _parse_webhook_number(request))
    return WebhookSecret(**_serialize_webhook(webhook), secret=webhook.secrets[0])


@ROUTES.add("send_test_event", "POST /v1/webhooks/{number}/test", READERS)
async def send_test_event(request: web.Request) -> Tested:
    """Send a test event and report whether it was delivered."""
    number = _parse_webhook_number(request)
    webhook = await _read_own(request, subscriptions.get_webhook, number)
    time_fields = event_time_fields(unix_ms())
    body = json.dumps({"type": "test", **time_fields, "data": {}}).encode()
    attempt = await request.app[WEBHOOK_SENDER].deliver(webhook, f"test-{time.time_ns()}", body)
    return Tested(arrived=not attempt.error, why=attempt.error)


@ROUTES.add(
    "undelivered",
    "GET /v1/webhooks/{number}/undelivered",
    READERS,
    query={"after": "Cursor: the value of `next` on the previous page."},
)
async def list_undelivered_events(request: web.Request) -> UndeliveredEvents:
    """List undelivered events and the reason for each failure, oldest first."""
    number = _parse_webhook_number(request)
    after = (-1, 0)  # a (position, side) before every event
    if "after" in request.query:
        after = subscriptions.parse_event_id(request.query["after"])
    limit = _PAGE_SIZE + 1
    undelivered_events = await _read_own(
        request, subscriptions.list_undelivered, number, limit, after
    )
    events = [
        Undelivered(
            id=subscriptions.format_event_id(event.position, event.side),
            place=str(decode_position(0 if event.side < 0 else event.position)),
            attempts=event.attempts,
            next_ms=event.next_ms,
            why=event.why,
        )
        for event in undelivered_events[:_PAGE_SIZE]
    ]
    cursor = events[-1].id if len(undelivered_events) > _PAGE_SIZE else None
    return UndeliveredEvents(events=events, next=cursor)


@ROUTES.add("send_again", "POST /v1/webhooks/{number}/undelivered", READERS)
async def retry_undelivered_events(request: web.Request) -> SentAgain:
    """Retry all undelivered events now."""
    count = await _write_own(
        request, subscriptions.restart_deliveries, _parse_webhook_number(request), unix_ms()
    )
    return SentAgain(events=count)


async def _read_own(
    request: web.Request,
    query: Callable[Concatenate[Connection, Vault, Viewer, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Run a query on the caller's own data, with the vault that decrypts it."""
    vault, viewer = request.app[BOOKS].books.keys, get_viewer(request)
    return await run_query(
        request, lambda snapshot: query(snapshot.connection, vault, viewer, *args, **kwargs)
    )


async def _write_own(
    request: web.Request,
    operation: Callable[Concatenate[Connection, Vault, Viewer, P], T],
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Change the caller's own data in one transaction, and return once the commit is durable."""
    books = request.app[BOOKS].books
    return await books.database.write_durably(
        operation, books.keys, get_viewer(request), *args, **kwargs
    )


def _parse_webhook_number(request: web.Request) -> int:
    text = request.match_info["number"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 9):
        raise Refused(RejectReason.NOT_FOUND, "You have no webhook with this number.")
    return int(text)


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
