"""Tells every webhook what has happened since it was told last, and again what has not arrived.

At least once, in no promised order: an event's id follows from its ledger position, so receivers can deduplicate on
it. Of several servers one cares for a webhook at a time; if it dies, another takes over when its time has run out.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Protocol

import structlog
from sqlalchemy import Connection

from tallystick.common.background_tasks import in_background
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.database import Database
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.delivery import Attempt, Sending
from tallystick.services.books.webhooks.subscriptions import Delivery, Webhook
from tallystick.services.personal_data.vault import Vault

HELD_S: Final = 60.0
"""A server that takes a webhook has it for this long. It gives it back after half of that; only one that has died does not."""
LOOK_S: Final = 0.5
"""Between two looks when there was nothing to tell."""
REST_S: Final = 5.0
"""Before the books are asked again when they cannot say what has happened: another release makes them anew, or a replica lags."""
TOGETHER: Final = 32
"""Events on their way to one address."""

log = structlog.get_logger("webhooks")


@dataclass(frozen=True, slots=True)
class Event:
    """What is told: its place, which side of the payment, and the JSON."""

    position: int
    side: int
    body: bytes


class Events(Protocol):
    """Where events come from."""

    async def after(self, webhook: Webhook, most: int) -> tuple[Sequence[Event], int]:
        """The next events for this webhook, at most `most`, and the position up to which there are no others. `Refused` while the books
        cannot tell; so does `at`."""
        ...

    async def at(self, webhook: Webhook, position: int, side: int) -> Event | None:
        """The event at a place, to send it again. None if the webhook's owner may no longer see it."""
        ...


class _Suspended(Exception):
    """The receiver has paused or disabled its webhook, which ends this server's lease on it."""


class Worker:
    """Sends events in the background for as long as the server runs."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        events: Events,
        sending: Sending,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        rest_s: float = REST_S,
    ) -> None:
        self._database = database
        self._vault = vault
        self._rest_s = rest_s
        self._events = events
        self._sending = sending
        self._now_ms = now_ms
        self._caring: dict[int, asyncio.Task[None]] = {}
        self._looking: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._looking = in_background(self._look(), "webhooks")

    async def stop(self) -> None:
        """Stop sending, and give all webhooks back so that another server may go on at once."""
        tasks = [*self._caring.values(), *([self._looking] if self._looking else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for number in self._caring:
            await self._database.write(subscriptions.let_go, number)
        await self._sending.close()

    async def _look(self) -> None:
        while True:
            try:
                now_ms = self._now_ms()
                until_ms = now_ms + int(1_000 * HELD_S)
                for webhook in await self._database.write(
                    subscriptions.take, self._vault, now_ms, until_ms
                ):
                    self._caring[webhook.number] = in_background(
                        self._care(webhook), f"webhook {webhook.number}"
                    )
            except OperationalError as error:
                log.warning("webhooks wait for the database", why=str(error))
            await asyncio.sleep(LOOK_S)

    async def _care(self, webhook: Webhook) -> None:
        """Send one webhook's events for half of `HELD_S`, then give it back so that any server may take it."""
        end = time.monotonic() + HELD_S / 2
        try:
            while time.monotonic() < end:
                try:
                    again = await self._tell_again(webhook)
                    position = await self._tell_new(webhook)
                except Refused as refused:
                    log.warning("a webhook waits", webhook=webhook.number, why=refused.detail)
                    await asyncio.sleep(self._rest_s)
                    continue
                if not again and position == webhook.position:
                    await asyncio.sleep(LOOK_S)
                webhook = replace(webhook, position=position)
            await self._database.write(subscriptions.let_go, webhook.number)
        except _Suspended as suspended:
            log.warning("webhook suspended", webhook=webhook.number, why=str(suspended))
        except OperationalError as error:
            log.warning("a webhook waits", webhook=webhook.number, why=str(error))
        if self._caring.get(webhook.number) is asyncio.current_task():  # not taken again meanwhile
            del self._caring[webhook.number]

    async def _tell_new(self, webhook: Webhook) -> int:
        """Send the next new events. Returns the position up to which all have been sent or kept for another try."""
        if not await self._database.read(subscriptions.has_room, webhook.number):
            return webhook.position
        events, position = await self._events.after(webhook, TOGETHER)
        if position != webhook.position:
            first = [Delivery(each.position, each.side, 0, None, "") for each in events]
            await self._tell(webhook, list(zip(first, events, strict=True)), position)
        return position

    async def _tell_again(self, webhook: Webhook) -> bool:
        """Send again what is due. Returns False if nothing was."""
        due = await self._database.read(subscriptions.due, webhook.number, self._now_ms(), TOGETHER)
        pairs = [(each, await self._events.at(webhook, each.position, each.side)) for each in due]
        if pairs:
            await self._tell(webhook, pairs, None)
        return bool(pairs)

    async def _tell(
        self, webhook: Webhook, pairs: Sequence[tuple[Delivery, Event | None]], position: int | None
    ) -> None:
        """Send events and store the results. Raises `_Suspended` if the receiver asks to stop."""

        async def attempt(event: Event | None) -> Attempt:
            if event is None:
                return Attempt()
            name = subscriptions.event_id(event.position, event.side)
            return await self._sending.attempt(webhook, name, event.body)

        attempts = await asyncio.gather(*(attempt(event) for _, event in pairs))
        done = [replace(pair[0], why=each.why) for pair, each in zip(pairs, attempts, strict=True)]
        arrived, failed = [x for x in done if not x.why], [x for x in done if x.why]
        if failed:
            log.info("not arrived", webhook=webhook.number, events=len(failed), why=failed[0].why)
        is_gone = any(each.is_gone for each in attempts)
        pause_s = max((each.retry_after_s for each in attempts), default=0)
        now_ms = self._now_ms()

        def store(connection: Connection) -> None:
            subscriptions.told(connection, webhook.number, position, arrived, failed, now_ms)
            if is_gone:
                subscriptions.disable(connection, webhook.number)
            elif pause_s:
                subscriptions.pause(connection, webhook.number, now_ms + 1_000 * pause_s)

        await self._database.write(store)
        if is_gone or pause_s:
            raise _Suspended("410 Gone" if is_gone else f"Retry-After: {pause_s}")
