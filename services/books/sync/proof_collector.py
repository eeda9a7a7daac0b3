"""Fetches a state proof twice a day for each account that has opted in to verifiable statements.

Nodes can prove only the latest state, so a missed proof cannot be fetched later. `account_proofs`
tracks the accounts and stores the proofs.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

import structlog

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.services.books.index.account_proofs import find_accounts_due_for_proof, store_proof
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.sql.connections import Database

POLL_INTERVAL_S: Final = 60.0
"""Interval between checks for due proofs. A proof may therefore be up to a minute late."""

log = structlog.get_logger("tallystick.books")


class AccountProofSource(Protocol):
    """A source of verified account proofs."""

    async def record(self, account: bytes) -> ProvenRecord:
        """Return a verified proof of an account. Raises `NodeRequestError` if no node provides
        one.
        """
        ...


class ProofCollector:
    """Periodically fetches and stores the account proofs that are due."""

    def __init__(
        self,
        database: Database,
        proof_source: AccountProofSource,
        now_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._database = database
        self._proof_source = proof_source
        self._now_ms = now_ms

    async def run(self) -> None:
        """Collect proofs until cancelled. Failed accounts are retried in the next round."""
        while True:
            try:
                await self.collect_due_proofs()
            except OperationalError as error:
                log.warning("could not store account proofs", why=str(error))
            await asyncio.sleep(POLL_INTERVAL_S)

    async def collect_due_proofs(self) -> None:
        """Fetch and store the proofs that are currently due."""
        for account in await self._database.read(find_accounts_due_for_proof, self._now_ms()):
            try:
                record = await self._proof_source.record(account)
            except NodeRequestError as error:
                log.warning(
                    "could not fetch an account proof", account=account.hex(), why=str(error)
                )
                continue
            await self._database.write_durably(store_proof, record)
