"""Encodes an account entry as a CloudEvents 1.0 message in Kafka's binary content mode.

The message key is the account, which preserves the order of each account's events. The event id is
(height, index, leg), so it is the same whenever the event is published. Headers are built directly,
which is eight times faster than the `cloudevents` package; the tests decode them with that package.

The format is stable for a given `EVENT_TYPE`. `services.relay.event_reader` decides which fields
consumers may see.
"""

from datetime import UTC, datetime
from functools import lru_cache
from typing import Annotated, Any, Final
from urllib.parse import quote

import msgspec
from msgspec import UNSET, Meta, UnsetType

from tallystick.services.books.queries.pending_events import PendingEvent

EVENT_TYPE: Final = "tallystick.entry.v1"
"""The CloudEvents type. Fields may be added; any other change requires a new version number."""

Header = tuple[str, bytes]


Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]
Minor = Annotated[str, Meta(pattern="^-?[0-9]{1,38}$")]


class Party(msgspec.Struct, frozen=True):
    """An account with its bank's number and name. These are null and empty if the account does not
    exist.
    """

    account: Hex
    participant: int | None
    bank: str


class Finding(msgspec.Struct, frozen=True):
    """One AML rule's observation and decision for a payment."""

    rule: str
    version: int
    decision: str
    observed_minor: Minor
    threshold_minor: Minor
    headroom_minor: Minor
    measure: str | UnsetType = UNSET
    unit: str | UnsetType = UNSET
    source: str | UnsetType | None = UNSET
    per_customer: bool | UnsetType = UNSET
    window_s: int | UnsetType = UNSET


class Entry(msgspec.Struct, frozen=True):
    """A payment from the perspective of one of its accounts. Amounts are strings, in minor
    units.
    """

    # The fields match an entry in the books API, except for `advice` and `reference`. Those can
    # change later, and an event is immutable.
    account: Annotated[Hex, Meta(description="The account of this entry; also the message key.")]
    other: Annotated[
        Party | None, Meta(description="The counterparty; null for an issuance or a redemption.")
    ]
    asset: Annotated[str, Meta(description="The asset code, such as USD.")]
    exponent: Annotated[int, Meta(description="The asset's number of decimal places.")]
    moved_minor: Annotated[
        Minor,
        Meta(description="The change in balance: negative for a debit, 0 if no funds moved."),
    ]
    balance_minor: Annotated[Minor, Meta(description="The account's balance after the payment.")]
    amount_minor: Annotated[Minor, Meta(description="The amount of the payment.")]
    place: Annotated[
        str, Meta(description="The ledger position as height-index, such as 48210-17.")
    ]
    time_ms: Annotated[int, Meta(description="The time of the block that contains the payment.")]
    status: Annotated[str, Meta(description="settled, rejected, expired, queued, held or unknown.")]
    reason: Annotated[
        str | None,
        Meta(
            description="Why the payment did not settle; null if it settled or the topic's audience may "
            "not see the reason."
        ),
    ]
    id: Annotated[Hex, Meta(description="The payment's idempotency key, chosen by the payer.")]
    findings: Annotated[
        tuple[Finding, ...], Meta(description='AML findings; empty unless readers = "bank".')
    ] = ()
    request: Annotated[
        Hex | None,
        Meta(description="The commitment of the payment request that this payment pays."),
    ] = None
    refunds: Annotated[
        str | None,
        Meta(description="The ledger position of the payment that this payment refunds."),
    ] = None
    is_marker: Annotated[
        bool | UnsetType,
        Meta(description="True for a marker of the ISO 20022 gateway; absent for a payment."),
    ] = UNSET
    kind: Annotated[
        str | UnsetType,
        Meta(description="instruction, seize or redeem; absent for a plain payment."),
    ] = UNSET
    leg: Annotated[int | UnsetType, Meta(description="With `kind`, the index of the leg.")] = UNSET
    side: Annotated[str | UnsetType, Meta(description="With `kind`, payer or payee.")] = UNSET
    reserved_change_minor: Annotated[
        Minor | UnsetType, Meta(description="With side payer, the change in reserved funds.")
    ] = UNSET


class Event(msgspec.Struct, frozen=True):
    """An account entry and its side: 0 for the payer and 1 for the payee, plus twice the leg."""

    entry: Entry
    leg: int

    @property
    def id(self) -> str:
        return f"{self.entry.place}-{self.leg}"


class Message(msgspec.Struct, frozen=True):
    """A Kafka record: key, value and headers."""

    key: bytes
    value: bytes
    headers: list[Header]  # aiokafka requires a list


def format_event_source(chain: int, books: str) -> str:
    """Return the CloudEvents `source` for a chain id and the name of a books service, which may be
    any string.
    """
    return f"/networks/{chain}/books/{quote(books, safe='')}"


def common_headers(source: str) -> tuple[Header, ...]:
    """Return the headers that all events of one relay share."""
    return (
        ("ce_specversion", b"1.0"),
        ("ce_type", EVENT_TYPE.encode()),
        ("ce_source", source.encode()),
        ("content-type", b"application/json"),
    )


def encode_event(event: Event | PendingEvent, shared_headers: tuple[Header, ...]) -> Message:
    """Encode an event as a Kafka record."""
    if isinstance(event, PendingEvent):
        headers = dict(shared_headers) | {
            "ce_id": f"{event.cursor.place}-{event.cursor.number}".encode(),
            "ce_time": _format_time(event.time_ms),
            "ce_type": f"tallystick.{event.type}.v1".encode(),
        }
        return Message(event.account.hex().encode(), _encode(event.document), [*headers.items()])
    entry = event.entry
    event_headers = (("ce_id", event.id.encode()), ("ce_time", _format_time(entry.time_ms)))
    return Message(entry.account.encode(), _encode(entry), [*event_headers, *shared_headers])


def build_json_schema() -> dict[str, Any]:
    """Return the JSON Schema of the events' data."""
    entry_schema = msgspec.json.schema(Entry)
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": EVENT_TYPE,
        **entry_schema,
    }


_encode: Final = msgspec.json.Encoder().encode


@lru_cache(maxsize=64)
def _format_time(time_ms: int) -> bytes:
    """Format a block time as RFC 3339 with milliseconds. Cached because all events of a block share
    it.
    """
    time = datetime.fromtimestamp(time_ms / 1000, UTC)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z").encode()
