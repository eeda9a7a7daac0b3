"""Periodic tasks of a running gateway: renews its exclusive lease on the database, and checks that
its access token and signing key still work.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog

from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.database.connections import Database
from tallystick.services.iso import store_ownership
from tallystick.services.iso.identity import find_credential_error
from tallystick.services.iso.worker import GatewayWorker
from tallystick.wallet.client import Wallet

CHECK_INTERVAL_S: Final = 5.0
"""The pause between two checks. Together with a slow check, it must stay below
`store_ownership.LEASE_MS`.
"""

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class Monitor:
    """Background task that renews the gateway's lease and checks its credentials."""

    database: Database
    wallet: Wallet
    worker: GatewayWorker
    holder: bytes
    now_ms: Callable[[], int]

    async def run(self) -> None:
        """Run the checks periodically until cancelled."""
        while True:
            await self.check()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def check(self) -> None:
        """Renew the lease, and report a refused token or key in the log and in `/readyz`.

        Raises:
            OperationalError: Another gateway has taken over the store.
        """
        try:
            holds_lease = await self.database.write(
                store_ownership.renew, self.holder, self.now_ms()
            )
        except OperationalError:  # the worker reports an unavailable store
            holds_lease = True
        if not holds_lease:
            raise OperationalError(
                "another gateway has taken over the store (this gateway's database); run only "
                "one gateway per store"
            )
        error = await find_credential_error(self.wallet)
        if error is None or error == self.worker.credential_error:
            return
        self.worker.credential_error = error
        if error:
            log.error("cannot make payments", why=error)
        else:
            log.info("the nodes accept the token and key again")
