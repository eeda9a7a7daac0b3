"""Reads from a transaction which money it moves, independently of the contracts and postings."""

from typing import NamedTuple

from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)


class Movement(NamedTuple):
    debtor: bytes
    """Empty if the money is issued."""
    creditor: bytes
    """Empty if the money is redeemed."""
    asset: str
    amount_minor: int


def list_movements(transaction: Transaction) -> list[Movement]:
    """Return what a transaction moves if it settles in full. A deal side moves its own legs."""
    if isinstance(transaction, Instruction):
        own_legs = [leg for leg in transaction.legs if leg.debtor == transaction.account]
        return [Movement(leg.debtor, leg.creditor, leg.asset, leg.amount_minor) for leg in own_legs]
    if isinstance(transaction, Redeem):
        return [Movement(transaction.account, b"", transaction.asset, transaction.amount_minor)]
    if isinstance(transaction, Seize):
        return [
            Movement(
                transaction.holder,
                transaction.creditor,
                transaction.asset,
                transaction.amount_minor,
            )
        ]
    if isinstance(transaction, Issue | Transfer | Payment):
        debtor = b"" if isinstance(transaction, Issue) else transaction.account
        return [Movement(debtor, transaction.creditor, transaction.asset, transaction.amount_minor)]
    return []


def list_affected_balances(transaction: Transaction) -> list[tuple[bytes, str]]:
    """Return each (account, asset) whose balance an outcome of the transaction can change."""
    return [
        (bytes(account_id or transaction.account), movement.asset)
        for movement in list_movements(transaction)
        for account_id in (movement.debtor, movement.creditor)
    ]
