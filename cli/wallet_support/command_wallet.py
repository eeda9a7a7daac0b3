"""The wallet used by CLI commands. It records each transaction before sending it, so that an
interrupted command can report it.
"""

from collections.abc import Sequence
from typing import Any

from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import FinalOutcome, Outcome
from tallystick.wallet.core.signed_transaction import Signed, encode_signed
from tallystick.wallet.errors import NotSent, WalletError


class CommandWallet(Wallet):
    """A wallet that notes each transaction before sending it, so that an interrupted command can
    report what may have been sent.
    """

    async def send(self, signed: Signed | Transaction, **options: Any) -> Outcome:
        """Submit a signed transaction. If an earlier run of the command made the same payment under
        the same id, return that payment's outcome instead of a duplicate-id rejection.
        """
        sealed = signed if isinstance(signed, Signed) else encode_signed(signed, self.digester)
        outcome = await super().send(sealed, **options)
        return await self.find_original_outcome(decode(sealed.raw), outcome)

    async def _submit_with_retries(self, signed: Signed, *args: Any, **kwargs: Any) -> Outcome:
        """Note a transaction so that it can be reported after an interrupt, then submit it. Every
        transaction that is not sent in bulk goes through this method.
        """
        SENT_RECORD.references.append(signed.reference)
        try:
            return await super()._submit_with_retries(signed, *args, **kwargs)
        except NotSent:
            SENT_RECORD.references.remove(signed.reference)
            raise

    async def submit_many(
        self, transactions: Sequence[Signed | Transaction], **options: Any
    ) -> list[FinalOutcome | WalletError]:
        """Record the transactions, then submit them like `Wallet.submit_many`."""
        sealed = [
            transaction
            if isinstance(transaction, Signed)
            else encode_signed(transaction, self.digester)
            for transaction in transactions
        ]
        SENT_RECORD.references += [signed.reference for signed in sealed]
        return await super().submit_many(sealed, **options)
