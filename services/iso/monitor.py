"""Periodic checks of a running gateway: its store, its outbox, the nodes, its token and its key."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.services.database.store import payment_traces
from tallystick.services.iso.identity import LOOKUP_S, find_credential_error
from tallystick.services.iso.intake.file_intake import ABANDONED_MS, Intake
from tallystick.services.iso.store import message_store, outbox_store, store_ownership
from tallystick.services.iso.worker import GatewayWorker
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError
from tallystick.wallet.keys.external import find_signer_problem
from tallystick.wallet.transport.endpoints import Silent

CHECK_INTERVAL_S: Final = 5.0
"""The pause between two checks."""
NODE_POLL_S: Final = 0.5
NODE_TIMEOUT_S: Final = 2.0
"""How long the nodes have to respond while claimed messages are waiting for them."""
UNACKNOWLEDGED_MAX: Final = 1_000_000
"""Number of responses in the outbox above which no further message is accepted."""
START_CHECK_S: Final = 2.0
"""The longest time by which the first check delays the start."""

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class Monitor:
    """Background task that checks the gateway's store and credentials."""

    database: Database
    wallet: Wallet
    worker: GatewayWorker
    intake: Intake
    now_ms: Callable[[], int]

    async def run(self) -> None:
        """Run the checks periodically until cancelled."""
        watchers = [asyncio.create_task(job) for job in (self._watch_signer(), self._watch_nodes())]
        try:
            while True:
                await self.check()
                await asyncio.sleep(CHECK_INTERVAL_S)
        finally:
            for task in watchers:
                task.cancel()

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
        """Check the store, and report a refused token or key in the log and in `/readyz`.

        Raises:
            OperationalError: Another instance has bound the store to a different account.
        """
        has_same_account = True
        with suppress(OperationalError):  # the worker reports an unavailable store
            has_same_account, is_full = await self.database.write(self._check_store)
            if is_full and not self.intake.is_paused:
                log.error("the outbox is full; no message is accepted until the hub fetches it")
            self.intake.is_paused = is_full
        if not has_same_account:
            raise OperationalError(
                "another gateway instance pays from a different account; give all instances the "
                "same `account` and `keystore`"
            )
        await self._check_credentials()
        await payment_traces.delete_old_traces(self.database, self.now_ms())

    def _check_store(self, connection: Connection) -> tuple[bool, bool]:
        """Delete abandoned files. Return whether the account is ours, and the outbox is full."""
        message_store.drop_abandoned_files(connection, self.now_ms() - ABANDONED_MS)
        owner = store_ownership.owner(connection)
        is_full = outbox_store.has_more_entries_than(connection, UNACKNOWLEDGED_MAX, "out")
        return owner is None or owner.account == self.wallet.account, is_full

    async def _watch_nodes(self) -> None:
        """Notice soon that no node responds, so that other instances get the claimed messages."""
        while True:
            await asyncio.sleep(NODE_POLL_S)
            if self.worker.has_slow_claims or self.worker.is_cut_off:
                self.worker.is_cut_off = not await self._does_any_node_respond(NODE_TIMEOUT_S)

    async def _does_any_node_respond(self, timeout_s: float) -> bool:
        endpoints = self.wallet.endpoints
        probe = partial(endpoints.exchange, method="GET", path="/healthz", body=None)
        probes = [asyncio.create_task(probe(node, timeout_s=timeout_s)) for node in endpoints.all]
        try:
            for response in asyncio.as_completed(probes):
                with suppress(Silent, WalletError):
                    await response
                    return True
            return False
        finally:
            for task in probes:
                task.cancel()
            await asyncio.gather(*probes, return_exceptions=True)

    async def _check_credentials(self) -> None:
        error = await find_credential_error(self.wallet)
        self.worker.is_cut_off = error is None and not await self._does_any_node_respond(LOOKUP_S)
        if error is None or error == self.worker.credential_error:
            return
        self.worker.credential_error = error
        if error:
            log.error("cannot make payments", why=error)
        else:
            log.info("the nodes accept the token and key again")
