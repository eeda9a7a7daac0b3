"""The background worker that sends new events to each webhook and retries failed deliveries.

Delivery is at least once and unordered. An event's id is derived from its ledger position, so
receivers can deduplicate. Only one server holds a webhook's lease at a time. If it dies, another
takes over when the lease expires.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Protocol

import structlog
from sqlalchemy import Connection

from tallystick.common.background_tasks import in_background
from tallystick.common.clock import unix_ms
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.database import Database
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.books.webhooks.delivery import Attempt, WebhookSender
from tallystick.services.books.webhooks.subscriptions import Delivery, Webhook
from tallystick.services.personal_data.vault import Vault

LEASE_S: Final = 60.0
"""Duration of a webhook lease. A running server releases it after half of this time."""
POLL_INTERVAL_S: Final = 0.5
"""Polling interval when there is nothing to send."""
REST_S: Final = 5.0
"""Retry delay when events cannot be read, for example during a rebuild or while a replica lags."""
CONCURRENT_DELIVERIES: Final = 32
"""Maximum number of concurrent deliveries per webhook."""

log = structlog.get_logger("webhooks")


@dataclass(frozen=True, slots=True)
class Event:
    """A webhook event: its ledger position, the side of the payment, and the JSON body."""

    position: int
    side: int
    body: bytes


class Events(Protocol):
    """A source of webhook events."""

    async def after(self, webhook: Webhook, most: int) -> tuple[Sequence[Event], int]:
        """Return up to `most` new events for a webhook, and the position up to which the list is
        complete.

        Like `at`, it raises `Refused` while the books service cannot provide events.
        """
        ...

    async def at(self, webhook: Webhook, position: int, side: int) -> Event | None:
        """Return the event at a position for a retry, or None if the webhook's owner may no longer
        see it.
        """
        ...


class _Suspended(Exception):
    """The receiver has paused or disabled its webhook, which ends this server's lease on it."""


class Worker:
    """Delivers webhook events in the background while the server runs."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        events: Events,
        sending: WebhookSender,
        now_ms: Callable[[], int] = unix_ms,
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
        """Stop sending and release all leases, so that another server can take over immediately."""
        tasks = [*self._caring.values(), *([self._looking] if self._looking else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for number in self._caring:
            await self._database.write(subscriptions.release_lease, number)
        await self._sending.close()

    async def _look(self) -> None:
        while True:
            try:
                now_ms = self._now_ms()
                until_ms = now_ms + int(1_000 * LEASE_S)
                for webhook in await self._database.write(
                    subscriptions.lease_webhooks, self._vault, now_ms, until_ms
                ):
                    self._caring[webhook.number] = in_background(
                        self._deliver_leased(webhook), f"webhook {webhook.number}"
                    )
            except OperationalError as error:
                log.warning("webhook delivery is waiting for the database", why=str(error))
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _deliver_leased(self, webhook: Webhook) -> None:
        """Deliver a webhook's events while this server holds its lease. Stop and release the lease
        after half of the lease time.
        """
        end = time.monotonic() + LEASE_S / 2
        try:
            while time.monotonic() < end:
                try:
                    again = await self._send_retries(webhook)
                    position = await self._send_new(webhook)
                except Refused as refused:
                    log.warning(
                        "webhook delivery delayed", webhook=webhook.number, why=refused.detail
                    )
                    await asyncio.sleep(self._rest_s)
                    continue
                if not again and position == webhook.position:
                    await asyncio.sleep(POLL_INTERVAL_S)
                webhook = replace(webhook, position=position)
            await self._database.write(subscriptions.release_lease, webhook.number)
        except _Suspended as suspended:
            log.warning("webhook suspended", webhook=webhook.number, why=str(suspended))
        except OperationalError as error:
            log.warning("webhook delivery delayed", webhook=webhook.number, why=str(error))
        # unless it has been leased again
        if self._caring.get(webhook.number) is asyncio.current_task():
            del self._caring[webhook.number]

    async def _send_new(self, webhook: Webhook) -> int:
        """Send the next batch of new events. Return the position up to which all were sent or
        queued for retry.
        """
        if not await self._database.read(subscriptions.has_queue_capacity, webhook.number):
            return webhook.position
        events, position = await self._events.after(webhook, CONCURRENT_DELIVERIES)
        if position != webhook.position:
            first = [Delivery(each.position, each.side, 0, None, "") for each in events]
            await self._send_batch(webhook, list(zip(first, events, strict=True)), position)
        return position

    async def _send_retries(self, webhook: Webhook) -> bool:
        """Retry the deliveries that are due. Return False if there were none."""
        due = await self._database.read(
            subscriptions.due, webhook.number, self._now_ms(), CONCURRENT_DELIVERIES
        )
        pairs = [(each, await self._events.at(webhook, each.position, each.side)) for each in due]
        if pairs:
            await self._send_batch(webhook, pairs, None)
        return bool(pairs)

    async def _send_batch(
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
            log.info(
                "webhook delivery failed",
                webhook=webhook.number,
                events=len(failed),
                why=failed[0].why,
            )
        is_gone = any(each.is_gone for each in attempts)
        pause_s = max((each.retry_after_s for each in attempts), default=0)
        now_ms = self._now_ms()

        def store(connection: Connection) -> None:
            subscriptions.record_results(
                connection, webhook.number, position, arrived, failed, now_ms
            )
            if is_gone:
                subscriptions.disable(connection, webhook.number)
            elif pause_s:
                subscriptions.pause(connection, webhook.number, now_ms + 1_000 * pause_s)

        await self._database.write(store)
        if is_gone or pause_s:
            raise _Suspended("410 Gone" if is_gone else f"Retry-After: {pause_s}")
