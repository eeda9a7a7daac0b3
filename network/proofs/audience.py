"""Decides who may see a transaction's outcome. Banks' feeds and receipt access both use it.

The result depends only on the transaction and its outcome. It names only accounts that existed at
that time, and an account never changes banks, so every validator derives the same banks whenever it
is asked. A change to these rules requires a new `feed_pages.FEED_VERSION`.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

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
        return SETTLED_RULES[type(transaction)](transaction, get_bank)
    # A hold for review, a queued payment or a rejection would tip off the payee. An authorization
    # or a deal that has reserved funds awaits the other parties, so they see it and how it ends.
    if isinstance(transaction, tx.Instruction):
        counterparty = transaction.counterparty
        was_reserved = outcome.status == Status.HELD or outcome.cause != Cause.TRANSACTION
        if was_reserved and (transaction.is_authorization or counterparty is not None):
            return Audience(tx.all_parties(transaction))
        if counterparty is not None and outcome.reason == RejectReason.TERMS_DIFFER.number:
            return Audience((transaction.account, counterparty))
    return Audience((transaction.account,))


def _sender_audience(transaction: tx.Transaction, _: BankLookup) -> Audience:
    return Audience((transaction.account,))


def _parties_audience(transaction: tx.Transaction, _: BankLookup) -> Audience:
    return Audience(tx.all_parties(transaction))


def _public_audience(transaction: tx.Transaction, _: BankLookup) -> Audience:
    return Audience((transaction.account,), is_public=True)


def _restriction_audience(restriction: tx.Restrict, _: BankLookup) -> Audience:
    return Audience((restriction.account, restriction.holder))


def _resolution_audience(resolution: tx.Resolve, _: BankLookup) -> Audience:
    return Audience((resolution.account, resolution.payer))


def _policy_change_audience(change: tx.Change | tx.ChangePolicy, _: BankLookup) -> Audience:
    """A bank's own policy is private, and a change of tiers concerns their accounts' banks."""
    is_public = bool(change.limits or change.assets or change.roles or not change.tiers)
    if isinstance(change, tx.ChangePolicy):
        is_public = not change.for_bank and (is_public or bool(change.limit_sets))
    return Audience((change.account, *(tier.holder for tier in change.tiers)), is_public)


def _key_replacement_audience(replacement: tx.ReplaceKeys, get_bank: BankLookup) -> Audience:
    """A root account's keys are public, and replacing them objects to a public recovery."""
    bank = ParticipantId(get_bank(replacement.holder))
    is_root = replacement.holder == account_id(replacement.chain, bank, 0)
    return Audience((replacement.account,), is_public=is_root)


SETTLED_RULES: Final[Mapping[type, Callable[[Any, BankLookup], Audience]]] = {
    tx.Transfer: _parties_audience,
    tx.Payment: _parties_audience,
    tx.Instruction: _parties_audience,
    tx.Issue: _parties_audience,
    tx.Seize: _parties_audience,
    tx.Restrict: _restriction_audience,
    tx.Resolve: _resolution_audience,
    tx.Change: _policy_change_audience,
    tx.ChangePolicy: _policy_change_audience,
    tx.ReplaceKeys: _key_replacement_audience,
    tx.OpenAccount: _sender_audience,
    tx.Redeem: _sender_audience,
    tx.Decide: _sender_audience,
    tx.Attest: _sender_audience,
    tx.Appoint: _sender_audience,
    tx.LinkCustomer: _sender_audience,
    tx.ManageQueue: _sender_audience,
    tx.ReplaceSeed: _sender_audience,
    tx.SetSigningLimits: _sender_audience,
    tx.ChangeMembers: _public_audience,
    tx.ActivateSpare: _public_audience,
    tx.LiftEpochLimit: _public_audience,
    tx.RaiseLevel: _public_audience,
    tx.SetCalendar: _public_audience,
    tx.ExtendDay: _public_audience,
    tx.ChangeBank: _public_audience,
    tx.ChangeAsset: _public_audience,
}
"""The audience of each transaction type when it settles. There is no default."""
