"""Passes the names in payment messages to the fraud service, if the bank has sanctions lists.

The gateway never learns a result. The fraud service attests it to the ledger, which rejects a hit.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.services.books.database import Database
from tallystick.services.books.store.screening_lists import SILENT_MS, list_versions, progress_of
from tallystick.services.books.store.screening_requests import (
    ScreeningRequest,
    add_requests,
    count_unscreened,
    outgoing_key,
)
from tallystick.services.iso.named_parties import parties_in
from tallystick.services.iso.store import Row
from tallystick.services.iso.stored_messages import people_of
from tallystick.services.personal_data.vault import PersonId, Vault

POLL_S: Final = 0.05
STALL_S: Final = 10.0
"""Payments stop waiting to be screened if none of them has been screened for this long."""


class MessageToScreen(NamedTuple):
    """A payment's message. The other fields are those of `ScreeningRequest`."""

    canonical: bytes
    people: tuple[PersonId, ...]
    key: bytes
    account: bytes
    position: int | None = None
    until_ms: int = 0


class MessageScreening:
    """Requests the screening of one bank's messages."""

    def __init__(
        self, database: Database, vault: Vault, bank: int, now_ms: Callable[[], int]
    ) -> None:
        self._database, self._vault, self._bank, self._now_ms = database, vault, bank, now_ms

    async def screen_outgoing(
        self, payer: bytes, payments: Sequence[tuple[Row, Message]], until_ms: int
    ) -> None:
        """Have the names in these payments screened. Call this before signing them, so that a
        resubmitted payment has a stored request too.
        """
        messages = []
        for row, message in payments:
            people, key = people_of(row.people), outgoing_key(payer, row.key)
            messages.append(MessageToScreen(message.canonical, people, key, payer, None, until_ms))
        await self._wait(await self.request(messages))

    async def request(self, messages: Sequence[MessageToScreen]) -> list[bytes]:
        """Durably store the messages' parties. Return the keys of the stored requests."""
        if not messages or not await self._database.read(list_versions, self._bank):
            return []
        requests = await asyncio.to_thread(list, map(self._request_for, messages))
        await self._database.keep(add_requests, self._vault, requests)
        return [each.key for each in messages]

    async def _wait(self, keys: Sequence[bytes]) -> None:
        """Wait until the fraud service has screened these requests, unless it is down.

        A node waits only milliseconds for an attestation, which is too short to match the names of
        a whole file.
        """
        pending, deadline_s = len(keys), time.monotonic() + STALL_S
        while pending and time.monotonic() < deadline_s:
            before, pending = pending, await self._database.read(self._pending, keys)
            if pending < before:
                deadline_s = time.monotonic() + STALL_S
            await asyncio.sleep(POLL_S if pending else 0)

    def _pending(self, connection: Connection, keys: Sequence[bytes]) -> int:
        progress = progress_of(connection, self._bank)
        is_running = progress is not None and self._now_ms() - progress.reported_ms < SILENT_MS
        return count_unscreened(connection, keys) if is_running else 0

    def _request_for(self, it: MessageToScreen) -> ScreeningRequest:
        parties = parties_in(it.canonical)
        return ScreeningRequest(
            it.key, self._bank, it.account, it.position, it.until_ms, it.people, parties
        )
