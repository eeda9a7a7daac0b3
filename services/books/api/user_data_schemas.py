"""The shapes of what people add to the books: references, notes, webhooks."""

from typing import Annotated

from pydantic import Field, StringConstraints

from tallystick.server.http.schemas import Hex
from tallystick.services.books.api.schemas import Model, PlaceText
from tallystick.services.books.store.payment_references import TOGETHER_MAX
from tallystick.services.books.store.tables import NOTE_MAX, TEXT_MAX

AccountText = Annotated[str, StringConstraints(pattern=r"^(0x)?[0-9a-fA-F]{40}$")]
IdText = Annotated[str, StringConstraints(min_length=1, max_length=200)]


class Reference(Model):
    """What the payer's bank calls a payment."""

    account: AccountText
    id: IdText
    """32 bytes hex, or the text from which the payer's wallet made it."""
    reference: Annotated[str, StringConstraints(min_length=1, max_length=TEXT_MAX)]


class References(Model):
    references: Annotated[list[Reference], Field(min_length=1, max_length=TOGETHER_MAX)]


class Noted(Model):
    """How many references are kept."""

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
    """One account's payments; null: all that you may see."""
    after: PlaceText | None = None
    """Begin behind a place; null: from now on."""


class Webhook(Model):
    """Who is told of payments by HTTP."""

    number: int
    url: str
    account: Hex | None
    told_up_to: PlaceText
    waiting: int
    """Events that have not arrived, and are sent again."""
    given_up: int
    """Events that are sent again only when somebody asks."""
    state: str
    """`active`, `paused` (after `Retry-After`) or `disabled` (after 410 Gone)."""


class WebhookSecret(Webhook):
    """With the secret that signs, which is shown once."""

    secret: str


class Webhooks(Model):
    webhooks: list[Webhook]


class Undelivered(Model):
    """One event that has not arrived."""

    id: str
    """Its `webhook-id`."""
    place: PlaceText
    attempts: int
    next_ms: int | None
    """Null: given up."""
    why: str


class UndeliveredEvents(Model):
    events: list[Undelivered]
    next: str | None
    """Pass this as `after` to get the next page; null on the last page."""


class SentAgain(Model):
    events: int


class Tested(Model):
    """Whether a test event arrived, and if not, why."""

    arrived: bool
    why: str


class Removed(Model):
    removed: bool
