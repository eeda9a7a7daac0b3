"""Parses the relay's messages with the `cloudevents` package, as a consumer would."""

import msgspec
import pytest
from cloudevents.core.bindings.kafka import KafkaMessage, from_binary
from cloudevents.core.formats.json import JSONFormat

from tallystick.services.relay.cloud_events import (
    TYPE,
    Entry,
    Event,
    Party,
    common_headers,
    message_of,
    schema,
    source_of,
)

ENTRY = Entry(
    account="ab" * 20,
    other=Party("cd" * 20, 3, 'Böse & Söhne "AG"\n'),
    asset="USD",
    exponent=2,
    moved_minor="-9007199254740993",
    balance_minor="0",
    amount_minor="9007199254740993",
    place="48210-17",
    time_ms=1_767_600_000_042,
    status="settled",
    reason=None,
    id="ef" * 32,
)


def test_a_consumer_reads_the_event_with_the_usual_package() -> None:
    message = message_of(Event(ENTRY, 0), common_headers("/networks/7/books/main"))
    event = from_binary(
        KafkaMessage(dict(message.headers), message.key, message.value), JSONFormat()
    )
    assert event.get_id() == "48210-17-0"
    assert event.get_source() == "/networks/7/books/main"
    assert event.get_type() == TYPE
    assert event.get_specversion() == "1.0"
    assert event.get_time().isoformat() == "2026-01-05T08:00:00.042000+00:00"
    assert event.get_extension("partitionkey") == ENTRY.account
    assert event.get_data() == msgspec.to_builtins(ENTRY) | {"findings": []}


def test_books_with_any_name_give_a_source_that_is_a_uri() -> None:
    assert source_of(7, "Bücher/Zürich 1") == "/networks/7/books/B%C3%BCcher%2FZ%C3%BCrich%201"


def test_the_schema_names_every_field_and_holds_amounts_as_text() -> None:
    described = schema()["$defs"]["Entry"]
    assert set(described["properties"]) == set(Entry.__struct_fields__)
    amounts = [name for name in described["properties"] if name.endswith("_minor")]
    assert {described["properties"][name]["type"] for name in amounts} == {"string"}


@pytest.mark.parametrize("leg", [0, 1])
def test_both_legs_of_a_payment_have_ids_of_their_own(leg: int) -> None:
    assert Event(ENTRY, leg).id == f"48210-17-{leg}"
