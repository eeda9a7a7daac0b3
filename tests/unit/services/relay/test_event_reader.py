"""Compares the relay's events with what the books API returns for the same payments."""

from functools import cache

import msgspec
import pytest

from tallystick.services.books.api.serializers import event_document
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import PaymentQuery as Question
from tallystick.services.books.queries import entries
from tallystick.services.books.visibility import RULED, Viewer
from tallystick.services.relay.cloud_events import Event
from tallystick.services.relay.event_reader import EventFilter, events_after
from tests.books.ledgers import ALDER, BIRCH, Town, random_town
from tests.unit.services.books.queries.conftest import Ask

EVERYTHING = EventFilter(participant=None, for_bank=True)
SUPERVISOR = Viewer("supervisor", everything=True)
HIDDEN = {reason.code for reason in RULED}


@cache
def town() -> Town:
    return random_town(11, blocks=12, payments=30, customers=8)


def published(ask: Ask, wanted: EventFilter, payments_max: int = 50) -> list[Event]:
    found: list[Event] = []
    place = Place(0, 0)
    while True:
        read = ask(events_after, wanted, place, payments_max)
        found += read.events
        place = read.until
        if read.is_level:
            return found


def told(ask: Ask, viewer: Viewer) -> list[dict[str, object]]:
    """Return all lines as the event stream serializes them, without the fields that relay events
    omit.
    """
    found, question = [], Question(after=Place(0, 0), newest_first=False, limit=200)
    while question is not None:
        page = ask(entries, viewer, question)
        for line in page.lines:
            document = event_document(line)
            del document["advice"], document["reference"]
            found.append(document)
        question = question.next(page)
    return found


def test_events_say_what_the_books_interface_says_with_the_same_names(ask: Ask) -> None:
    events = [msgspec.to_builtins(each.entry) for each in published(ask, EVERYTHING)]
    lines = told(ask, SUPERVISOR)
    assert len(lines) > 300
    for event, line in zip(events, lines, strict=True):
        if int(line["moved_minor"]) > 0:  # the payee's side never sees AML findings
            line["findings"] = []
        assert event == line | {"findings": tuple(line["findings"])}


@pytest.mark.parametrize("payments_max", [1, 7, 1_000])
def test_no_event_is_lost_or_told_twice_wherever_one_reading_ends(
    ask: Ask, payments_max: int
) -> None:
    assert published(ask, EVERYTHING, payments_max) == published(ask, EVERYTHING, 50)


def test_every_event_has_an_id_of_its_own(ask: Ask) -> None:
    ids = [each.id for each in published(ask, EVERYTHING)]
    assert len(set(ids)) == len(ids)


def test_one_banks_topic_has_the_events_of_its_own_accounts(ask: Ask) -> None:
    everything = published(ask, EVERYTHING)
    apart = [published(ask, EventFilter(bank, for_bank=True), 7) for bank in (ALDER, BIRCH)]
    for bank, events in zip((ALDER, BIRCH), apart, strict=True):
        own = told(ask, Viewer("bank", participant=bank))
        assert [each.entry.place for each in events] == [line["place"] for line in own]
        assert [each for each in everything if each in events] == events


def test_a_topic_for_customers_tells_nobody_that_a_rule_stopped_a_payment(ask: Ask) -> None:
    reasons = {each.entry.reason for each in published(ask, EVERYTHING)}
    assert reasons & HIDDEN
    for event in published(ask, EventFilter(participant=None, for_bank=False)):
        assert event.entry.reason not in HIDDEN
        assert event.entry.findings == ()


def test_books_that_were_set_back_show_how_far_they_come(ask: Ask) -> None:
    height = ask(lambda look: look.as_of.height)
    read = ask(events_after, EVERYTHING, Place(height + 5, 0), 10)
    assert (read.events, read.until.height, read.as_of.height) == ((), height, height)
