"""Cancels a payment that the ledger has queued or held.

One key of an account with signing limits may do that, so a cancellation needs no approver.
"""

from dataclasses import dataclass

from tallystick.network.wire.transactions import Instruction, Payment
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.compliance.stops.store import has_uncleared_hit
from tallystick.services.sql.connections import Database
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim


@dataclass(frozen=True, slots=True)
class PendingCanceller:
    """Cancels the pending payments of one account."""

    wallet: Wallet
    database: Database

    async def cancel(self, pending: Interim, timeout_s: float) -> None:
        """Try to cancel a payment, unless a sanctions hit has stopped it. The caller reads the
        result from the payment's own outcome.

        Raises:
            WalletError: The cancellation was not sent, or its outcome is unknown.
        """
        if not isinstance(decode(pending.receipt.transaction), Instruction | Payment):
            return
        if not await self.database.read(has_uncleared_hit, [pending.reference.digest]):
            await self.wallet.cancel(pending, timeout_s=timeout_s)
