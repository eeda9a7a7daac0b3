"""Manages the reviewers of a bank's held payments: its root account and the accounts it appoints.

Their decisions are applied in `tallystick.contracts.holds` and `tallystick.contracts.resolutions`.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tallystick.contracts import outcomes
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.key_history import with_former_keys
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    AppointmentRecord,
    appointment_key,
    replaced,
)
from tallystick.network.proofs.hold_records import FirstApproval
from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions import (
    Appoint,
    Decide,
    Instruction,
    Payment,
    Resolve,
    Transaction,
)


class Signer(NamedTuple):
    """An account, and those of its keys that stand for the person who acted."""

    account: bytes
    keys: Iterable[bytes]


def signer_of(transaction: Transaction) -> Signer:
    """Return a transaction's sender with the keys that signed it."""
    return Signer(transaction.account, tuple(witness.key for witness in transaction.witnesses))


def appointment_of(working: WorkingSet, participant: int) -> AppointmentRecord | None:
    """Return the bank's current reviewer appointment, or None if it has made none."""
    return decode_record(APPOINTMENT, working.record(appointment_key(participant)))


def may_decide(working: WorkingSet, name: bytes, account: Account) -> bool:
    """Return whether the account with id `name` may review its own bank's held payments."""
    if account.serial == ROOT_SERIAL:
        return True
    appointment = appointment_of(working, account.participant)
    return appointment is not None and name in appointment.deciders


def may_manage(working: WorkingSet, name: bytes, account: Account, holder: bytes) -> bool:
    """Return whether the account `name` may set the limits, restrictions and customer of `holder`.

    A reviewer may do so for the bank's accounts, except its root account and those of the
    reviewer's own customer.
    """
    target = working.accounts[holder]
    if target is None or target.participant != account.participant:
        return False
    if account.serial == ROOT_SERIAL:
        return True
    if target.serial == ROOT_SERIAL or not may_decide(working, name, account):
        return False
    return not is_same_customer(working, name, holder)


def is_same_customer(working: WorkingSet, first: bytes, second: bytes) -> bool:
    """Return whether two accounts are the same, or are linked to one customer of one bank."""
    if first == second or not working.level.controls:
        return first == second
    customer = working.controls.of_account(first).customer
    if not customer:
        return False
    bank = present(working.accounts[first], "a customer's account does not exist").participant
    return second in working.controls.of_customer(bank, customer).members


def is_same_person(working: WorkingSet, first: Signer, second: Signer) -> bool:
    """Return whether two signers have a customer or a key in common, and so count as one person.

    From level 7, this includes the keys that either account had before it replaced them itself.
    """
    if is_same_customer(working, first.account, second.account):
        return True
    return not with_former_keys(working, *first).isdisjoint(with_former_keys(working, *second))


def approve_release(
    working: WorkingSet,
    wish: Decide | Resolve,
    sender: Account,
    payment: Payment | Instruction,
    amounts: Sequence[tuple[str, int]],
    earlier: Sequence[FirstApproval],
) -> Decision | FirstApproval | None:
    """Check a reviewer's release of a held payment that reserves `amounts`, by asset code.

    Returns None if the payment is released, the approval to store if a second one is needed, or a
    rejection. A reviewer cannot approve twice, or approve a payment that they signed or that comes
    from an account of their own customer.
    """
    reviewer, payer = signer_of(wish), signer_of(payment)
    if is_same_person(working, reviewer, payer):
        return outcomes.OWN_PAYMENT
    appointment = appointment_of(working, sender.participant)
    if appointment is None or not any(appointment.needs_two(*each) for each in amounts):
        return None
    first = next((each for each in earlier if _is_approval_valid(working, each, payer)), None)
    if first is None:
        return FirstApproval(wish.account, tuple(reviewer.keys))
    if is_same_person(working, Signer(first.account, first.keys), reviewer):
        return outcomes.SECOND_PERSON
    return None


def _is_approval_valid(working: WorkingSet, first: FirstApproval, payer: Signer) -> bool:
    """Return whether the first approver is still a reviewer and its keys are still valid.

    From level 7, an approver who has since been linked to the payer no longer counts either.
    """
    approver = Signer(first.account, first.keys)
    if working.level.independent_approvals and is_same_person(working, approver, payer):
        return False
    account = present(
        working.accounts[first.account], "the account that gave the first approval no longer exists"
    )
    signs = len(first.keys) == account.threshold and set(first.keys) <= set(account.keys)
    return signs and may_decide(working, first.account, account)


def appoint(working: WorkingSet, wish: Appoint, sender: Account) -> Decision:
    """Replace the reviewers of the sender's bank, effective from the next transaction.

    Rejects with the first that applies of NOT_PERMITTED (also if a reviewer belongs to another bank
    or does not exist), UNKNOWN_ASSET and STALE.
    """
    deciders = [working.accounts[name] for name in wish.deciders]
    own_accounts = all(
        each is not None and each.participant == sender.participant for each in deciders
    )
    if sender.serial != ROOT_SERIAL or not own_accounts:
        return outcomes.NOT_PERMITTED
    if any(working.assets[each.asset] is None for each in wish.two_above):
        return outcomes.UNKNOWN_ASSET
    if wish.replaces != replaced(appointment_of(working, sender.participant)):
        return outcomes.STALE
    signed = working.height, wish.account, wish.id
    record = AppointmentRecord(1, wish.deciders, wish.two_above, *signed)
    working.written[appointment_key(sender.participant)] = APPOINTMENT.encode(record)
    return outcomes.SETTLED
