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

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import INDEX_MAX, LedgerPosition
from tallystick.services.database.view_models import AsOf
from tallystick.services.relay.checkpoint import Position, RelayIdentity, TopicState
from tallystick.services.relay.cloud_events import Entry, Event, Message
from tallystick.services.relay.errors import KafkaUnavailable, RelayMisconfigured, RelayReplaced
from tallystick.services.relay.event_reader import EventBatch
from tallystick.services.relay.publisher import Relay
from tallystick.services.relay.service import run_with_standbys
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.leases import Lease

IDENTITY = RelayIdentity("entries", "ab" * 32, None, "customers", "first")
BLOCKS = 40


class Killed(Exception):
    """Raised to simulate the death of the relay process."""


@dataclass
class FakeKafka:
    """Fake Kafka state: the committed events and the latest position, which are updated
    atomically.
    """

    messages: list[Message] = field(default_factory=list)
    position: Position | None = None
    session: int = 0

    @property
    def ids(self) -> list[str]:
        return [dict(message.headers)["ce_id"].decode() for message in self.messages]


@dataclass
class FakeTopic:
    """A fake `publisher.Topic`. `inject_fault` is called before and after each commit, and may
    raise.
    """

    kafka: FakeKafka
    inject_fault: Callable[[], None] = lambda: None
    session: int = 0

    async def open(self) -> TopicState:
        self.inject_fault()
        self.kafka.session += 1
        self.session = self.kafka.session
        return TopicState(self.kafka.position, not self.kafka.messages)

    async def publish(self, messages: Sequence[Message], position: Position) -> None:
        self.inject_fault()
        if self.session != self.kafka.session:
            raise RelayReplaced("another relay publishes now")
        self.kafka.messages += messages
        self.kafka.position = position
        self.inject_fault()

    async def close(self) -> None:
        pass


@cache
def ledger_events() -> tuple[Event, ...]:
    """Return the events of forty blocks, with up to nine per block."""
    rng = Random(3)
    return tuple(
        Event(_make_entry(f"{height}-{index}", height), leg)
        for height in range(1, BLOCKS + 1)
        for index in range(rng.randrange(5))
        for leg in (0, 1)
    )


def _make_entry(position: str, height: int) -> Entry:
    return Entry("aa" * 20, None, "USD", 2, "1", "1", "1", position, height, "settled", None, "00")


@dataclass
class FakeSource:
    """A fake `publisher.Source` that has indexed blocks up to `height`."""

    height: int = BLOCKS
    failing_reads: int = 0
    """The number of reads that fail before one succeeds."""

    async def read_events_after(self, place: LedgerPosition, payments_max: int) -> EventBatch:
        if self.failing_reads:
            self.failing_reads -= 1
            raise OperationalError("the database cannot be reached")
        as_of = AsOf(self.height, self.height)
        pending = [
            event
            for event in ledger_events()
            if place < _event_position(event) <= LedgerPosition(self.height, INDEX_MAX)
        ]
        if len(pending) <= 2 * payments_max:
            return EventBatch(pending, LedgerPosition(self.height, INDEX_MAX), self.height, as_of)
        batch = pending[: 2 * payments_max]
        return EventBatch(
            batch, _event_position(batch[-1]), _event_position(batch[-1]).height, as_of
        )


def _event_position(event: Event) -> LedgerPosition:
    height, _, index = event.entry.place.partition("-")
    return LedgerPosition(int(height), int(index))


def make_relay(kafka: FakeKafka, **settings: Any) -> Relay:
    options = {"source": FakeSource(), "topic": FakeTopic(kafka), "owner": IDENTITY} | settings
    return Relay(name="/books", poll_interval_s=0, retry_delay_s=0, payments_max=3, **options)


EVENT_IDS = [event.id for event in ledger_events()]


@pytest.mark.parametrize("seed", range(30))
async def test_each_event_is_committed_once_despite_failures(seed: int) -> None:
    rng, kafka = Random(seed), FakeKafka()

    def inject_fault() -> None:
        match rng.randrange(12):
            case 0:
                raise KafkaUnavailable("Kafka does not answer")
            case 1:
                raise Killed

    for _ in range(1_000):
        try:
            await make_relay(kafka, topic=FakeTopic(kafka, inject_fault)).run(once=True)
            break
        except Killed:
            continue
    assert kafka.ids == EVENT_IDS
    assert kafka.position is not None
    assert (kafka.position.place, kafka.position.events) == (
        LedgerPosition(BLOCKS, INDEX_MAX),
        len(EVENT_IDS),
    )


async def test_second_relay_replaces_first() -> None:
    kafka = FakeKafka()
    first = make_relay(kafka, source=FakeSource(height=5))
    task = asyncio.create_task(first.run())
    while first.progress.blocked_reason:
        await asyncio.sleep(0)
    await make_relay(kafka, owner=replace(IDENTITY, relay="second")).run(once=True)
    first.source.height = BLOCKS  # type: ignore[attr-defined]
    with pytest.raises(RelayReplaced):
        await task
    assert kafka.ids == EVENT_IDS


async def test_replaced_relay_stands_by_and_takes_over_again(tmp_path) -> None:
    kafka, database = FakeKafka(), open_database(f"sqlite:///{tmp_path}/books.sqlite")
    first = make_relay(kafka, source=FakeSource(height=5))
    first.retry_delay_s = first.poll_interval_s = 0.01
    task = asyncio.create_task(run_with_standbys(first, Lease(database, "relay", 0.3)))

    await wait_until_async(lambda: kafka.ids)
    other_lease = Lease(database, "relay", 600)
    assert await other_lease.try_acquire()
    await wait_until_async(lambda: first.progress.is_standby and not first.progress.blocked_reason)
    second = make_relay(
        kafka, source=FakeSource(height=20), owner=replace(IDENTITY, relay="second")
    )
    await run_with_standbys(second, other_lease, once=True)
    first.source.height = BLOCKS
    await wait_until_async(lambda: len(kafka.ids) >= len(EVENT_IDS))
    first.ending.set()
    await task
    await database.close()
    assert kafka.ids == EVENT_IDS


async def test_relay_waits_after_database_rollback_and_sends_no_duplicates() -> None:
    kafka, books = FakeKafka(), FakeSource()
    await make_relay(kafka, source=books).run(once=True)
    books.height = 7
    second_relay = make_relay(kafka, source=books)
    task = asyncio.create_task(second_relay.run(once=True))
    while "rolled back" not in second_relay.progress.blocking_error:
        await asyncio.sleep(0)
    books.height = BLOCKS
    await task
    assert kafka.ids == EVENT_IDS


async def test_relay_retries_unavailable_database() -> None:
    kafka = FakeKafka()
    await make_relay(kafka, source=FakeSource(failing_reads=5)).run(once=True)
    assert kafka.ids == EVENT_IDS


async def test_begin_height_applies_only_to_new_topic() -> None:
    kafka = FakeKafka()
    await make_relay(kafka, begin=30).run(once=True)
    assert kafka.ids == [
        event_id for event_id in EVENT_IDS if int(event_id.partition("-")[0]) >= 30
    ]
    await make_relay(kafka, begin=0).run(once=True)
    assert len(kafka.ids) == len(set(kafka.ids))


async def test_relay_stops_cleanly_on_request() -> None:
    service = make_relay(FakeKafka())
    task = asyncio.create_task(service.run())
    while service.progress.blocked_reason:
        await asyncio.sleep(0)
    service.ending.set()
    await task


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"network": "cd" * 32}, "another network"),
        ({"participant": 3}, "accounts of bank 3"),
        ({"readers": "bank"}, "readers = 'bank'"),
    ],
)
async def test_topic_of_another_relay_identity_is_refused(
    changed: dict[str, Any], said: str
) -> None:
    kafka = FakeKafka()
    await make_relay(kafka).run(once=True)
    with pytest.raises(RelayMisconfigured, match=said):
        await make_relay(kafka, owner=replace(IDENTITY, **changed)).run(once=True)
    assert kafka.ids == EVENT_IDS


async def test_deleted_events_or_position_are_reported() -> None:
    kafka = FakeKafka()
    await make_relay(kafka).run(once=True)
    events, kafka.messages = kafka.messages, []
    with pytest.raises(RelayMisconfigured, match=r"must have been deleted\. To republish"):
        await make_relay(kafka).run(once=True)
    kafka.messages, kafka.position = events, None
    with pytest.raises(RelayMisconfigured, match="has no position for them"):
        await make_relay(kafka).run(once=True)
    await make_relay(kafka, begin=BLOCKS).run(once=True)
    assert set(kafka.ids) == set(EVENT_IDS)
    await make_relay(kafka).run(once=True)
