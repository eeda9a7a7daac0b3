"""Parses the relay's messages with the `cloudevents` package, as a consumer would."""

import msgspec
import pytest
from cloudevents.core.bindings.kafka import KafkaMessage, from_binary
from cloudevents.core.formats.json import JSONFormat

from tallystick.network.proofs.history_entries import Party
from tallystick.services.relay.cloud_events import (
    EVENT_TYPE,
    Entry,
    Event,
    build_json_schema,
    common_headers,
    encode_event,
    format_event_source,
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


def test_cloudevents_package_parses_message() -> None:
    message = encode_event(Event(ENTRY, 0), common_headers("/networks/7/books/main"))
    event = from_binary(
        KafkaMessage(dict(message.headers), message.key, message.value), JSONFormat()
    )
    assert event.get_id() == "48210-17-0"
    assert event.get_source() == "/networks/7/books/main"
    assert event.get_type() == EVENT_TYPE
    assert event.get_specversion() == "1.0"
    assert event.get_time().isoformat() == "2026-01-05T08:00:00.042000+00:00"
    assert event.get_extension("partitionkey") == ENTRY.account
    assert event.get_data() == msgspec.to_builtins(ENTRY) | {"findings": []}


def test_source_uri_escapes_books_name() -> None:
    assert (
        format_event_source(7, "Bücher/Zürich 1")
        == "/networks/7/books/B%C3%BCcher%2FZ%C3%BCrich%201"
    )


def test_schema_lists_every_field_with_string_amounts() -> None:
    entry_schema = build_json_schema()["$defs"]["Entry"]
    assert set(entry_schema["properties"]) == set(Entry.__struct_fields__)
    amounts = [name for name in entry_schema["properties"] if name.endswith("_minor")]
    assert {entry_schema["properties"][name]["type"] for name in amounts} == {"string"}


@pytest.mark.parametrize("leg", [0, 1])
def test_payment_legs_have_distinct_event_ids(leg: int) -> None:
    assert Event(ENTRY, leg).id == f"48210-17-{leg}"
