"""Counts the outgoing payments that have no final status, by the payee's bank.

The store does not record that bank, so each open payment is routed once more. Only the instance
that holds the lease runs this, so a sum over all instances counts every payment once.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.messages.message_ids import PAYMENT_CONTENT_TYPES
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.payment.payment_routes import Route, Routing
from tallystick.services.iso.store import message_store
from tallystick.services.personal_data.vault import Vault

INTERVAL_S: Final = 10.0
ROUTED_MAX: Final = 2_000
"""Maximum number of payments that one count routes. The others count as `UNKNOWN` until later."""
UNKNOWN: Final = "unknown"


@dataclass(slots=True)
class PeerBacklog:
    """Background job that sets the gauge `GatewayMetrics.peer_backlog`."""

    books: Books
    vault: Vault
    routing: Routing
    metrics: GatewayMetrics
    _banks: dict[bytes, int] = field(default_factory=dict)
    """The payee's bank of each open payment that has been routed, by the payment's id."""

    async def run(self) -> None:
        """Update the gauge until cancelled, and then remove its series."""
        try:
            while True:
                with suppress(OperationalError, Refused):  # the worker reports these
                    await self.update()
                await asyncio.sleep(INTERVAL_S)
        finally:
            self.metrics.peer_backlog.clear()

    async def update(self) -> None:
        """Count the open payments. Every bank gets a series, even if it has none."""
        database = self.books.database
        keys = await database.read(message_store.open_keys, PAYMENT_CONTENT_TYPES)
        self._banks = {key: self._banks[key] for key in keys if key in self._banks}
        if new_keys := [key for key in keys if key not in self._banks][:ROUTED_MAX]:
            rows = list((await database.read(message_store.find_messages, new_keys)).values())
            decrypted = await asyncio.to_thread(message_store.decrypt_intact_rows, self.vault, rows)
            payments = {row.key: item for row, item in decrypted if item and item.content}
            routes = await self.routing.resolve_routes(list(payments.values()))
            for key, route in zip(payments, routes, strict=True):
                if isinstance(route, Route):
                    self._banks[key] = route.bank
        names: dict[int, str] = {bank.id: bank.name for bank in await self.books.load_banks()}
        counts = Counter(names.get(self._banks.get(key, -1), UNKNOWN) for key in keys)
        for name in (*names.values(), UNKNOWN):
            self.metrics.peer_backlog.labels(name).set(counts[name])
