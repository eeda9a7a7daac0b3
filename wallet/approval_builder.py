"""Prepares a transaction for the signatures of its account's key holders."""

from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec

from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.wallet.core import approvals
from tallystick.wallet.core.approvals import Approval

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


async def build_approval(wallet: "Wallet", transaction: Transaction) -> Approval:
    """Return an approval without signatures, with a deadline that leaves time to collect them.

    The eligible keys and the threshold come from the verified state record of the sending account.
    """
    account_balance = await wallet.balance(transaction.account)
    until_ms = wallet._approval_deadline_ms(transaction, wallet.now_ms())
    # the validators' readiness signatures expire sooner
    if isinstance(transaction, RaiseLevel):
        until_ms = min(until_ms, *(statement.until_ms for statement in transaction.ready))
    transaction = msgspec.structs.replace(transaction, valid_until_ms=until_ms)
    approval = approvals.create_approval(
        transaction, wallet.digester, account_balance.keys, account_balance.threshold
    )
    return replace(approval, payment_request=str(wallet._recent_requests.get(transaction.id) or ""))
