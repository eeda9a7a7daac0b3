"""The relay's main loop, which copies events from the books database to a topic, resuming from the
topic's position.

This module handles retries, status reporting and idle position updates. The database and the topic
are accessed through the `Source` and `Topic` interfaces. Any topic error ends the session, and the
next session resumes from the stored position, so no event is lost or duplicated.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

import structlog

from tallystick.common.errors import OperationalError
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.view_models import AsOf
from tallystick.services.relay.checkpoint import Position, RelayIdentity, TopicState
from tallystick.services.relay.cloud_events import Message, common_headers, encode_event
from tallystick.services.relay.errors import KafkaUnavailable
from tallystick.services.relay.event_reader import EventBatch
from tallystick.services.runtime.retries import retry_until_success, sleep_unless_stopped

PAYMENTS_MAX: Final = 2_000
"""Maximum number of payments per transaction: at most 4,000 events, or about 4 MB."""
POLL_INTERVAL_S: Final = 0.05
"""Polling interval when the books database has no new payments."""
RETRY_DELAY_S: Final = 1.0
"""Retry delay when Kafka or the database is unavailable."""
IDLE_CHECKPOINT_S: Final = 10.0
"""Interval for writing the position when there are no events, so that a restart does not reread
many empty blocks.
"""

START: Final = LedgerPosition(0, 0)
NOT_STARTED: Final = "the relay has not started publishing yet"
KAFKA_UNAVAILABLE: Final = "Kafka is unavailable"
BOOKS_UNAVAILABLE: Final = "the books database is unavailable or behind the topic"

log = structlog.get_logger("relay")


class Source(Protocol):
    """Interface for reading events in ledger order."""

    async def read_events_after(self, place: LedgerPosition, payments_max: int) -> EventBatch: ...


class Topic(Protocol):
    """Interface for publishing events. Methods raise `KafkaUnavailable` on a temporary failure,
    after which the topic is reopened.
    """

    async def open(self) -> TopicState: ...

    async def publish(self, messages: Sequence[Message], position: Position) -> None: ...

    async def close(self) -> None: ...


@dataclass(slots=True)
class RelayStatus:
    """The relay's status and counters, for health checks and metrics."""

    blocked_reason: str = NOT_STARTED
    """The fixed cause for which publishing is blocked, or empty if it is not."""
    blocking_error: str = ""
    """The error behind `blocked_reason`."""
    is_standby: bool = False
    published: LedgerPosition = START
    """The position up to which all events have been published."""
    published_ms: int = 0
    """The time of the block at `published`."""
    books_height: int = 0
    books_ms: int = 0
    events: int = 0
    transactions: int = 0
    interruptions: int = 0

    def record_latest_block(self, newest: AsOf) -> None:
        self.books_height, self.books_ms = newest.height, newest.time_ms

    def lacks_kafka(self) -> bool:
        """Return whether publishing is blocked because Kafka is unavailable."""
        return self.blocked_reason == KAFKA_UNAVAILABLE

    @property
    def lag_blocks(self) -> int:
        return 0 if self.is_standby else max(0, self.books_height - self.published.height)

    @property
    def lag_ms(self) -> int:
        """The time between the last published block and the latest block in the books database, or
        0 if unknown.
        """
        is_known = self.lag_blocks and self.published_ms
        return max(0, self.books_ms - self.published_ms) if is_known else 0


@dataclass(slots=True)
class Relay:
    """Publishes events from a source to one topic."""

    source: Source
    topic: Topic
    owner: RelayIdentity
    name: str
    """The CloudEvents `source` attribute."""
    begin: int | None = None
    """The starting height for a new topic, or None for the first block."""
    progress: RelayStatus = field(default_factory=RelayStatus)
    poll_interval_s: float = POLL_INTERVAL_S
    retry_delay_s: float = RETRY_DELAY_S
    payments_max: int = PAYMENTS_MAX
    ending: asyncio.Event = field(default_factory=asyncio.Event)
    """Set this event to stop gracefully after the current transaction."""
    _last_commit_s: float = 0.0

    async def run(self, once: bool = False) -> None:
        """Publish events to the topic until the relay is told to stop, reconnecting after temporary
        Kafka failures.

        Setting `ending` stops it. With `once`, it stops when all events that existed at the start
        are published. May raise `WrongNetwork`, `RelayMisconfigured` or `RelayReplaced`.
        """
        while not self.ending.is_set():
            try:
                topic_state = await self.topic.open()
                position = self.owner.find_start_position(topic_state, self.begin)
                await self._commit_batch((), position)  # announce our name to any fenced relay
                log.info("goes on", topic=self.owner.topic, after=str(position.place))
                self.begin = None
                await self._publish_events(position, once)
                return
            except KafkaUnavailable as error:
                self.progress.interruptions += 1
                self._set_blocked_reason(KAFKA_UNAVAILABLE, str(error))
            finally:
                await self.topic.close()
            await sleep_unless_stopped(self.retry_delay_s, self.ending)

    async def _publish_events(self, position: Position, once: bool) -> None:
        """Publish the events after `position`, reading the next batch while the current one is
        being sent.
        """
        headers = common_headers(self.name)
        stop_position = START
        read_task = asyncio.create_task(self._read_batch(position.place))
        try:
            while (batch := await read_task) is not None:
                # With `once`, stop where the ledger ended at the first read.
                if stop_position == START:
                    stop_position = batch.newest
                is_last = once and batch.until >= stop_position
                if not batch.is_caught_up:
                    read_task = asyncio.create_task(self._read_batch(batch.until))
                messages = [encode_event(event, headers) for event in batch.events]
                position = self.owner.build_checkpoint(batch.until, position.events + len(messages))
                idle_s = time.monotonic() - self._last_commit_s
                if messages or is_last or idle_s > IDLE_CHECKPOINT_S:
                    await self._commit_batch(messages, position)
                self._record_progress(batch)
                if is_last:
                    return
                if batch.is_caught_up:
                    await sleep_unless_stopped(self.poll_interval_s, self.ending)
                    read_task = asyncio.create_task(self._read_batch(batch.until))
        finally:
            read_task.cancel()

    async def _read_batch(self, position: LedgerPosition) -> EventBatch | None:
        """Return the next batch, retrying until the books database can provide it. Return None if
        the relay is stopping.
        """

        async def attempt() -> EventBatch:
            batch = await self.source.read_events_after(position, self.payments_max)
            if batch.as_of.height < position.height:
                raise OperationalError(
                    f"the topic has events up to block {position.height}, but the books database "
                    f"is only at block {batch.as_of.height}: it was rolled back or follows "
                    "lagging nodes. Publishing resumes when it catches up"
                )
            return batch

        return await retry_until_success(
            attempt,
            partial(self._set_blocked_reason, BOOKS_UNAVAILABLE),
            self.retry_delay_s,
            self.ending,
        )

    async def _commit_batch(self, messages: Sequence[Message], position: Position) -> None:
        await self.topic.publish(messages, position)
        self._last_commit_s = time.monotonic()
        self.progress.events += len(messages)
        self.progress.transactions += 1

    def _record_progress(self, batch: EventBatch) -> None:
        """Update the status after a published batch, and log if publishing has resumed."""
        progress = self.progress
        progress.published, progress.published_ms = batch.until, batch.until_ms
        progress.record_latest_block(batch.as_of)
        if progress.blocked_reason:
            log.info("publishes", topic=self.owner.topic, after=str(batch.until))
            progress.blocked_reason = progress.blocking_error = ""

    def _set_blocked_reason(self, reason: str, error: str) -> None:
        """Record why publishing is blocked, and log each new error once."""
        if _strip_detail(error) != _strip_detail(self.progress.blocking_error):
            log.warning("waits", topic=self.owner.topic, why=error)
        self.progress.blocked_reason, self.progress.blocking_error = reason, error


def _strip_detail(reason: str) -> str:
    """Strip aiokafka's detail in parentheses from a message, because it varies between attempts."""
    return reason.partition(" (")[0]
