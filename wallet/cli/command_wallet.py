"""The wallet used by CLI commands. It records each transaction before sending it, so that an
interrupted command can report it.
"""

from collections.abc import Sequence
from typing import Any

from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli.sent_record import SENT_RECORD
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome
from tallystick.wallet.core.signed_transaction import Signed, seal
from tallystick.wallet.errors import WalletError


class CommandWallet(Wallet):
    """A wallet that notes each transaction before sending it, so that an interrupted command can
    report what may have been sent.
    """

    async def send(self, signed: Signed | Transaction, **how: Any) -> Outcome:
        """Submit a signed transaction. If an earlier run of the command made the same payment under
        the same id, return that payment's outcome instead of a duplicate-id rejection.
        """
        sealed = signed if isinstance(signed, Signed) else seal(signed, self.digester)
        outcome = await super().send(sealed, **how)
        return await self.first_outcome(decode(sealed.raw), outcome)

    async def _pursue(self, signed: Signed, *how: Any, **named: Any) -> Outcome:
        """Note a transaction so that it can be reported after an interrupt, then submit it. Every
        transaction that is not sent in bulk goes through this method.
        """
        SENT_RECORD.references.append(signed.reference)
        return await super()._pursue(signed, *how, **named)

    async def submit_many(
        self, transactions: Sequence[Signed | Transaction], **how: Any
    ) -> list[FinalOutcome | WalletError]:
        """Record the transactions, then submit them like `Wallet.submit_many`."""
        sealed = [
            each if isinstance(each, Signed) else seal(each, self.digester) for each in transactions
        ]
        SENT_RECORD.references += [each.reference for each in sealed]
        return await super().submit_many(sealed, **how)
