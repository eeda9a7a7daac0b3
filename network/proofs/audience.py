"""Decides who may see a transaction's outcome. Banks' feeds and receipt access both use it.

The result depends only on the transaction and its outcome. It names only accounts that existed at
that time, and an account never changes banks, so every validator derives the same banks whenever it
is asked. A change to these rules requires a new `feed_pages.FEED_VERSION`.
"""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire import transactions as tx
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason

BankLookup: TypeAlias = Callable[[bytes], int]
"""Returns the bank of an existing account."""


class Audience(NamedTuple):
    """The parties that may see an outcome. Only the sender's bank gets its AML findings."""

    accounts: tuple[bytes, ...]
    """The accounts whose banks may see it, starting with the sender."""
    is_public: bool = False
    """Whether every bank may see it."""


def find_audience(transaction: tx.Transaction, outcome: Outcome, get_bank: BankLookup) -> Audience:
    """Return who may see an outcome of `transaction`."""
    if outcome.reason == RejectReason.UNKNOWN_ACCOUNT.number:
        return Audience(())  # the account may be opened later, so the block names no bank
    if outcome.status == Status.SETTLED:
        is_public = transaction.is_public
        if type(transaction) is tx.ReplaceKeys:
            # A root account's keys are public, and replacing them objects to a public recovery.
            bank = ParticipantId(get_bank(transaction.holder))
            is_public = transaction.holder == account_id(transaction.chain, bank, 0)
        return Audience(tx.all_parties(transaction) + transaction.affected_accounts, is_public)
    # A hold for review, a queued payment or a rejection would tip off the payee. An authorization
    # or a deal that has reserved funds awaits the other parties, so they see it and how it ends.
    counterparty = transaction.counterparty
    was_reserved = outcome.status == Status.HELD or outcome.cause != Cause.TRANSACTION
    if was_reserved and (transaction.is_authorization or counterparty is not None):
        return Audience(tx.all_parties(transaction))
    if counterparty is not None and outcome.reason == RejectReason.TERMS_DIFFER.number:
        return Audience((transaction.account, counterparty))
    return Audience((transaction.account,))
