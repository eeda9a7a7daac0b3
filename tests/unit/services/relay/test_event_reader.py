"""Compares the relay's events with what the books API returns for the same payments."""

from functools import cache

import msgspec
import pytest

from tallystick.services.books.api.serializers import serialize_history_entry
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.filters import PaymentQuery as Question
from tallystick.services.database.queries.payments import list_entries
from tallystick.services.database.visibility import AML_REJECTION_REASONS, Viewer
from tallystick.services.relay.cloud_events import Event
from tallystick.services.relay.event_reader import EventFilter, read_events_after
from tests.books.ledgers import ALDER, BIRCH, FakeLedger, build_random_ledger
from tests.books.populated_books import RunQuery

ALL_EVENTS = EventFilter(participant=None, for_bank=True)
SUPERVISOR = Viewer("supervisor", everything=True)
HIDDEN_REASONS = {reason.code for reason in AML_REJECTION_REASONS}


@cache
def fake_ledger() -> FakeLedger:
    return build_random_ledger(11, blocks=12, payments=30, customer_count=8)


def read_all_events(
    run_query: RunQuery, event_filter: EventFilter, payments_max: int = 50
) -> list[Event]:
    events: list[Event] = []
    position = LedgerPosition(0, 0)
    while True:
        batch = run_query(read_events_after, event_filter, position, payments_max)
        events += batch.events
        position = batch.until
        if batch.is_caught_up:
            return events


def read_api_lines(run_query: RunQuery, viewer: Viewer) -> list[dict[str, object]]:
    """Return all lines as the event stream serializes them, without the fields that relay events
    omit.
    """
    documents, query = [], Question(after=LedgerPosition(0, 0), newest_first=False, limit=200)
    while query is not None:
        page = run_query(list_entries, viewer, query)
        for line in page.lines:
            document = msgspec.to_builtins(serialize_history_entry(line))
            del document["advice"], document["reference"]
            documents.append(document)
        query = query.next(page)
    return documents


def test_events_match_books_api_entries(ask: RunQuery) -> None:
    events = [
        msgspec.to_builtins(published_event.entry)
        for published_event in read_all_events(ask, ALL_EVENTS)
    ]
    lines = read_api_lines(ask, SUPERVISOR)
    assert len(lines) > 300
    for event, line in zip(events, lines, strict=True):
        if int(line["moved_minor"]) > 0:  # the payee's side never sees AML findings
            line["findings"] = []
        assert event == line | {"findings": tuple(line["findings"])}


@pytest.mark.parametrize("payments_max", [1, 7, 1_000])
def test_events_are_independent_of_batch_size(ask: RunQuery, payments_max: int) -> None:
    assert read_all_events(ask, ALL_EVENTS, payments_max) == read_all_events(ask, ALL_EVENTS, 50)


def test_event_ids_are_unique(ask: RunQuery) -> None:
    ids = [event.id for event in read_all_events(ask, ALL_EVENTS)]
    assert len(set(ids)) == len(ids)


def test_bank_topic_has_only_own_events(ask: RunQuery) -> None:
    all_events = read_all_events(ask, ALL_EVENTS)
    per_bank = [
        read_all_events(ask, EventFilter(bank, for_bank=True), 7) for bank in (ALDER, BIRCH)
    ]
    for bank, events in zip((ALDER, BIRCH), per_bank, strict=True):
        bank_lines = read_api_lines(ask, Viewer("bank", participant=bank))
        assert [event.entry.place for event in events] == [line["place"] for line in bank_lines]
        assert [event for event in all_events if event in events] == events


def test_customer_topic_hides_rule_reasons(ask: RunQuery) -> None:
    reasons = {bank_event.entry.reason for bank_event in read_all_events(ask, ALL_EVENTS)}
    assert reasons & HIDDEN_REASONS
    for event in read_all_events(ask, EventFilter(participant=None, for_bank=False)):
        assert event.entry.reason not in HIDDEN_REASONS
        assert event.entry.findings == ()


def test_cursor_past_indexed_height_reports_current_height(ask: RunQuery) -> None:
    height = ask(lambda snapshot: snapshot.as_of.height)
    batch = ask(read_events_after, ALL_EVENTS, LedgerPosition(height + 5, 0), 10)
    assert (batch.events, batch.until.height, batch.as_of.height) == ((), height, height)
