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


def movements_of(sent: Transaction) -> list[Movement]:
    """Return what a transaction moves if it settles in full. A deal side moves its own legs."""
    if isinstance(sent, Instruction):
        own = [leg for leg in sent.legs if leg.debtor == sent.account]
        return [Movement(leg.debtor, leg.creditor, leg.asset, leg.amount_minor) for leg in own]
    if isinstance(sent, Redeem):
        return [Movement(sent.account, b"", sent.asset, sent.amount_minor)]
    if isinstance(sent, Seize):
        return [Movement(sent.holder, sent.creditor, sent.asset, sent.amount_minor)]
    if isinstance(sent, Issue | Transfer | Payment):
        debtor = b"" if isinstance(sent, Issue) else sent.account
        return [Movement(debtor, sent.creditor, sent.asset, sent.amount_minor)]
    return []


def balances_named(sent: Transaction) -> list[tuple[bytes, str]]:
    """Return each (account, asset) whose balance an outcome of the transaction can change."""
    return [
        (bytes(name or sent.account), each.asset)
        for each in movements_of(sent)
        for name in (each.debtor, each.creditor)
    ]
