"""Gets proofs of those accounts that want them for their statements, twice a day each. Nodes prove the newest state only, so what is not asked for
in time is never to be had again.

Which accounts these are, and how proofs are kept, says `services.books.account_proofs`.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, Protocol

import structlog

from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.account_proofs import due, keep_proof
from tallystick.services.books.database import Database
from tallystick.services.books.sync.node_client import NoAnswer

LOOK_S: Final = 60.0
"""Between two looks at what is due: twelve hours may be a minute longer."""

log = structlog.get_logger("tallystick.books")


class Records(Protocol):
    """Whoever has proofs of accounts."""

    async def record(self, account: bytes) -> ProvenRecord:
        """Verified. May raise `NoAnswer`."""
        ...


class ProofKeeping:
    """Looks after all of them."""

    def __init__(
        self,
        database: Database,
        records: Records,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._database = database
        self._records = records
        self._now_ms = now_ms

    async def run(self) -> None:
        """Keep proofs for ever. Of what fails, the next look hears again."""
        while True:
            try:
                await self.keep_due()
            except OperationalError as error:
                log.warning("no account proofs were kept", why=str(error))
            await asyncio.sleep(LOOK_S)

    async def keep_due(self) -> None:
        """Get every proof that is due now."""
        for account in await self._database.read(due, self._now_ms()):
            try:
                record = await self._records.record(account)
            except NoAnswer as silence:
                log.warning("an account was not proven", account=account.hex(), why=str(silence))
                continue
            await self._database.keep(keep_proof, record)
