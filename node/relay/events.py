"""One entry of the books as one message: CloudEvents 1.0 in Kafka's binary content mode.

The key is the account, so one account's events keep their order. The id is (height, index, leg), the same whenever it is published.
The headers are written by hand, in an eighth of the time that the package `cloudevents` takes; the tests read them with it.
Decided here: the shape, which stays for ever under its `TYPE`. Not here: who may know what (`next_events`).
"""

from datetime import UTC, datetime
from functools import lru_cache
from typing import Annotated, Any, Final
from urllib.parse import quote

import msgspec
from msgspec import Meta

TYPE: Final = "tallystick.entry.v1"
"""Fields may join; whatever else changes gets another number."""

Header = tuple[str, bytes]


Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]
Minor = Annotated[str, Meta(pattern="^-?[0-9]{1,38}$")]


class Party(msgspec.Struct, frozen=True):
    """An account and its bank: number and name, null and empty where no such account exists."""

    account: Hex
    participant: int | None
    bank: str


class Finding(msgspec.Struct, frozen=True):
    """What one AML rule saw of a payment, and what it decided."""

    rule: str
    version: int
    decision: str
    observed_minor: Minor
    threshold_minor: Minor
    headroom_minor: Minor


class Entry(msgspec.Struct, frozen=True):
    """One payment as one of its accounts saw it. Amounts are text, in minor units."""

    # The fields are those of a line in the books' interface, but for `advice` and `reference`: those may be others tomorrow, and an event
    # says the same for ever.
    account: Annotated[Hex, Meta(description="Whose entry this is; the message's key.")]
    other: Annotated[Party | None, Meta(description="Who paid, or was paid; null for an issue.")]
    asset: Annotated[str, Meta(description="A code such as USD.")]
    exponent: Annotated[int, Meta(description="The asset's decimal places.")]
    moved_minor: Annotated[
        Minor,
        Meta(
            description="What the balance changed by: negative when money left, 0 when none moved."
        ),
    ]
    balance_minor: Annotated[Minor, Meta(description="The account's balance after the payment.")]
    amount_minor: Annotated[Minor, Meta(description="What the payment was about.")]
    place: Annotated[str, Meta(description="Height and index on the ledger, such as 48210-17.")]
    time_ms: Annotated[int, Meta(description="Time of the block that holds the payment.")]
    status: Annotated[str, Meta(description="settled, rejected, expired, queued, held or unknown.")]
    reason: Annotated[
        str | None,
        Meta(
            description="Why it did not settle; null if it did, or if the topic's readers may not know."
        ),
    ]
    id: Annotated[Hex, Meta(description="The payment's id, which its payer chose.")]
    findings: Annotated[
        tuple[Finding, ...], Meta(description='What AML rules saw; empty unless readers = "bank".')
    ] = ()
    request: Annotated[
        Hex | None, Meta(description="The commitment of the payment request that it pays.")
    ] = None
    refunds: Annotated[
        str | None, Meta(description="The place of the payment that it gives back.")
    ] = None


class Event(msgspec.Struct, frozen=True):
    """An entry, and which leg of its payment it is: 0 the payer's, 1 the payee's."""

    entry: Entry
    leg: int

    @property
    def id(self) -> str:
        return f"{self.entry.place}-{self.leg}"


class Message(msgspec.Struct, frozen=True):
    """What Kafka keeps."""

    key: bytes
    value: bytes
    headers: list[Header]  # aiokafka takes no other kind


def source_of(chain: int, books: str) -> str:
    """Return the events' `source`: a network's chain number, and the name that its books have, which may be any text."""
    return f"/networks/{chain}/books/{quote(books, safe='')}"


def common_headers(source: str) -> tuple[Header, ...]:
    """Return the headers that all events of one relay share."""
    return (
        ("ce_specversion", b"1.0"),
        ("ce_type", TYPE.encode()),
        ("ce_source", source.encode()),
        ("content-type", b"application/json"),
    )


def message_of(event: Event, common: tuple[Header, ...]) -> Message:
    """Return the event as Kafka gets it."""
    entry = event.entry
    own = (("ce_id", event.id.encode()), ("ce_time", _time(entry.time_ms)))
    return Message(entry.account.encode(), _encode(entry), [*own, *common])


def schema() -> dict[str, Any]:
    """Return the JSON Schema of the events' data."""
    described = msgspec.json.schema(Entry)
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": TYPE, **described}


_encode: Final = msgspec.json.Encoder().encode


@lru_cache(maxsize=64)
def _time(time_ms: int) -> bytes:
    """RFC 3339, to the millisecond. All events of a block share it."""
    time = datetime.fromtimestamp(time_ms / 1000, UTC)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z").encode()
