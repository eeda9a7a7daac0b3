"""Request and response schemas for references, notes and webhooks."""

from typing import Annotated

from pydantic import Field, StringConstraints

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import Model, PlaceText
from tallystick.services.books.store.payment_references import TOGETHER_MAX
from tallystick.services.books.store.tables import NOTE_MAX, TEXT_MAX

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
    after: PlaceText | None = None
    """Start after this position; null to start with new payments."""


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
