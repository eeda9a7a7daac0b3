"""Periodic tasks of a running gateway: renews its exclusive lease on the database, and checks that
its access token and signing key still work.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from tallystick.network.wire.errors import OperationalError
from tallystick.services.db.connections import Database
from tallystick.services.iso.identity import find_credential_error
from tallystick.services.iso.store import store_ownership
from tallystick.services.iso.worker import GatewayWorker
from tallystick.wallet.client import Wallet
from tallystick.wallet.keys.external import find_signer_problem

CHECK_INTERVAL_S: Final = 5.0
"""The pause between two checks. Together with a slow check, it must stay below
`store_ownership.LEASE_MS`.
"""
START_CHECK_S: Final = 2.0
"""The longest time by which the first check delays the start."""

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
        signer_checks = asyncio.create_task(self._watch_signer())  # must not delay the lease
        try:
            while True:
                await self.check()
                await asyncio.sleep(CHECK_INTERVAL_S)
        finally:
            signer_checks.cancel()

    async def check_startup_credentials(self) -> None:
        """Check the credentials before the gateway reports that it runs, unless that takes long."""
        with suppress(TimeoutError):
            async with asyncio.timeout(START_CHECK_S):
                await asyncio.gather(self._check_credentials(), self.check_signer())

    async def _watch_signer(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check_signer()

    async def check_signer(self) -> None:
        """Report a token or key service that does not sign, in the log and in `/readyz`."""
        error = await find_signer_problem(self.wallet.signer)
        if error and error != self.worker.signer_error:
            log.error("cannot make payments", why=error)
        elif self.worker.signer_error and not error:
            log.info("the signer works again")
        self.worker.signer_error = error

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
        await self._check_credentials()

    async def _check_credentials(self) -> None:
        error = await find_credential_error(self.wallet)
        if error is None or error == self.worker.credential_error:
            return
        self.worker.credential_error = error
        if error:
            log.error("cannot make payments", why=error)
        else:
            log.info("the nodes accept the token and key again")
