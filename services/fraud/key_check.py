"""Checks that the fraud service can attest: its signer responds, its key can sign alone, and its
bank has a sanctions list if the ledger requires screening.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.ethereum.addresses import derive_address
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.payment_source import fetch_payers
from tallystick.services.fraud.screening.coverage import lacks_required_list
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.keys.external import find_signer_problem

CHECK_INTERVAL_S: Final = 5.0
"""The pause between two checks."""

log = structlog.get_logger("fraud")


@dataclass(frozen=True, slots=True)
class KeyCheck:
    """Reports a key that cannot sign for the service's account, in the log and in `/readyz`."""

    books: Books
    account: bytes
    signer: Signer | None
    status: FraudServiceStatus

    async def run(self) -> None:
        """Repeat the check until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        """Check the signer and the account once. A service without a key has nothing to check."""
        if self.signer is None:
            return
        signer_error = await find_signer_problem(self.signer)
        problem = "the signer is unavailable" if signer_error else ""
        try:
            problem = problem or await self.books.run_query(
                self._find_account_problem, self.signer.key
            )
            self.status.lacks_lists = await self.books.run_query(lacks_required_list, self.account)
        except (OperationalError, Refused):  # the scoring stream reports an unavailable database
            return
        if problem and problem != self.status.key_problem:
            log.error(
                "cannot sign assessments", account=self.account.hex(), why=signer_error or problem
            )
        self.status.key_problem = problem

    def _find_account_problem(self, snapshot: ReadSnapshot, key: bytes) -> str:
        """Return why `key` cannot sign for the service's account, or "" if no problem is known."""
        holder = fetch_payers(snapshot, [self.account]).get(self.account)
        if holder is None or holder.is_foreign:  # not indexed yet, or in another shard
            return ""
        # The books database lists an account's keys only if one of them can sign alone.
        accounts = snapshot.tables.accounts.c
        keys = snapshot.tables.keys.c
        query = select(keys.address).where(
            keys.account == accounts.number, accounts.account == self.account
        )
        addresses = set(snapshot.connection.scalars(query))
        if not addresses:
            return (
                "`account` requires several signatures, but the fraud service "
                "has one key: give its role to an account with a threshold of 1"
            )
        if derive_address(key) not in addresses:
            return (
                "the key in `keystore` is not a key of `account`: configure "
                "the current key and restart the service"
            )
        return ""
