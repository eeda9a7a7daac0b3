"""Tests the publisher with a fake transactional topic that fails and crashes at arbitrary
points.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from random import Random
from typing import Any

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.cursor import INDEX_MAX, Place
from tallystick.services.books.view_models import AsOf
from tallystick.services.relay.checkpoint import Position, RelayIdentity, TopicState
from tallystick.services.relay.cloud_events import Entry, Event, Message
from tallystick.services.relay.errors import KafkaUnavailable, RelayMisconfigured, RelayReplaced
from tallystick.services.relay.event_reader import EventBatch
from tallystick.services.relay.publisher import Relay

OWNER = RelayIdentity("entries", "ab" * 32, None, "customers", "first")
BLOCKS = 40


class Killed(Exception):
    """Raised to simulate the death of the relay process."""


@dataclass
class Shelf:
    """Fake Kafka state: the committed events and the latest position, which are updated
    atomically.
    """

    messages: list[Message] = field(default_factory=list)
    position: Position | None = None
    session: int = 0

    @property
    def ids(self) -> list[str]:
        return [dict(each.headers)["ce_id"].decode() for each in self.messages]


@dataclass
class ShelfTopic:
    """A fake `publisher.Topic`. `fate` is called before and after each commit, and may raise."""

    shelf: Shelf
    fate: Callable[[], None] = lambda: None
    session: int = 0

    async def open(self) -> TopicState:
        self.fate()
        self.shelf.session += 1
        self.session = self.shelf.session
        return TopicState(self.shelf.position, not self.shelf.messages)

    async def publish(self, messages: Sequence[Message], position: Position) -> None:
        self.fate()
        if self.session != self.shelf.session:
            raise RelayReplaced("another relay publishes now")
        self.shelf.messages += messages
        self.shelf.position = position
        self.fate()

    async def close(self) -> None:
        pass


@cache
def ledger() -> tuple[Event, ...]:
    """Return the events of forty blocks, with up to nine per block."""
    draw = Random(3)
    return tuple(
        Event(_entry(f"{height}-{index}", height), leg)
        for height in range(1, BLOCKS + 1)
        for index in range(draw.randrange(5))
        for leg in (0, 1)
    )


def _entry(place: str, height: int) -> Entry:
    return Entry("aa" * 20, None, "USD", 2, "1", "1", "1", place, height, "settled", None, "00")


@dataclass
class Ledger:
    """A fake `publisher.Source` that has indexed blocks up to `height`."""

    height: int = BLOCKS
    away: int = 0
    """The number of reads that fail before one succeeds."""

    async def after(self, place: Place, payments_max: int) -> EventBatch:
        if self.away:
            self.away -= 1
            raise OperationalError("the database cannot be reached")
        newest = AsOf(self.height, self.height)
        behind = [
            each for each in ledger() if place < _place(each) <= Place(self.height, INDEX_MAX)
        ]
        if len(behind) <= 2 * payments_max:
            return EventBatch(behind, Place(self.height, INDEX_MAX), self.height, newest)
        some = behind[: 2 * payments_max]
        return EventBatch(some, _place(some[-1]), _place(some[-1]).height, newest)


def _place(event: Event) -> Place:
    height, _, index = event.entry.place.partition("-")
    return Place(int(height), int(index))


def relay(shelf: Shelf, **settings: Any) -> Relay:
    given = {"source": Ledger(), "topic": ShelfTopic(shelf), "owner": OWNER} | settings
    return Relay(name="/books", look_s=0, again_s=0, payments_max=3, **given)


IDS = [event.id for event in ledger()]


@pytest.mark.parametrize("seed", range(30))
async def test_whatever_fails_and_whoever_dies_each_event_is_committed_once(seed: int) -> None:
    draw, shelf = Random(seed), Shelf()

    def fate() -> None:
        match draw.randrange(12):
            case 0:
                raise KafkaUnavailable("Kafka does not answer")
            case 1:
                raise Killed

    for _ in range(1_000):
        try:
            await relay(shelf, topic=ShelfTopic(shelf, fate)).run(once=True)
            break
        except Killed:
            continue
    assert shelf.ids == IDS
    assert shelf.position is not None
    assert (shelf.position.place, shelf.position.events) == (Place(BLOCKS, INDEX_MAX), len(IDS))


async def test_a_second_relay_ends_the_first() -> None:
    shelf = Shelf()
    first = relay(shelf, source=Ledger(height=5))
    running = asyncio.create_task(first.run())
    while first.progress.waits:
        await asyncio.sleep(0)
    await relay(shelf, owner=replace(OWNER, relay="second")).run(once=True)
    first.source.height = BLOCKS  # type: ignore[attr-defined]
    with pytest.raises(RelayReplaced):
        await running
    assert shelf.ids == IDS


async def test_books_that_were_set_back_are_waited_for_and_their_blocks_not_told_again() -> None:
    shelf, books = Shelf(), Ledger()
    await relay(shelf, source=books).run(once=True)
    books.height = 7
    late = relay(shelf, source=books)
    running = asyncio.create_task(late.run(once=True))
    while "rolled back" not in late.progress.waits:
        await asyncio.sleep(0)
    books.height = BLOCKS
    await running
    assert shelf.ids == IDS


async def test_a_database_that_is_away_is_waited_for() -> None:
    shelf = Shelf()
    await relay(shelf, source=Ledger(away=5)).run(once=True)
    assert shelf.ids == IDS


async def test_a_new_topic_begins_where_a_person_says_and_an_old_one_where_it_stands() -> None:
    shelf = Shelf()
    await relay(shelf, begin=30).run(once=True)
    assert shelf.ids == [each for each in IDS if int(each.partition("-")[0]) >= 30]
    await relay(shelf, begin=0).run(once=True)
    assert len(shelf.ids) == len(set(shelf.ids))


async def test_it_ends_in_order_when_it_is_asked_to() -> None:
    running = relay(Shelf())
    task = asyncio.create_task(running.run())
    while running.progress.waits:
        await asyncio.sleep(0)
    running.ending.set()
    await task


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"network": "cd" * 32}, "another network"),
        ({"participant": 3}, "accounts of bank 3"),
        ({"readers": "bank"}, "readers = 'bank'"),
    ],
)
async def test_a_topic_of_others_is_left_alone(changed: dict[str, Any], said: str) -> None:
    shelf = Shelf()
    await relay(shelf).run(once=True)
    with pytest.raises(RelayMisconfigured, match=said):
        await relay(shelf, owner=replace(OWNER, **changed)).run(once=True)
    assert shelf.ids == IDS


async def test_events_or_a_position_that_were_removed_are_no_silent_beginning() -> None:
    shelf = Shelf()
    await relay(shelf).run(once=True)
    events, shelf.messages = shelf.messages, []
    with pytest.raises(RelayMisconfigured, match=r"must have been deleted\. To republish"):
        await relay(shelf).run(once=True)
    shelf.messages, shelf.position = events, None
    with pytest.raises(RelayMisconfigured, match="has no position for them"):
        await relay(shelf).run(once=True)
    await relay(shelf, begin=BLOCKS).run(once=True)
    assert set(shelf.ids) == set(IDS)
    await relay(shelf).run(once=True)
