"""Manages the reviewers of a bank's held payments: its root account and the accounts it appoints.

Review decisions and dual approval are handled in `tallystick.contracts.holds`.
"""

from tallystick.contracts import outcomes
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet, decode_record
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    AppointmentRecord,
    appointment_key,
    replaced,
)
from tallystick.network.wire.transactions import Appoint


def appointment_of(working: WorkingSet, participant: int) -> AppointmentRecord | None:
    """Return the bank's current reviewer appointment, or None if it has made none."""
    return decode_record(APPOINTMENT, working.record(appointment_key(participant)))


def may_decide(working: WorkingSet, name: bytes, account: Account) -> bool:
    """Return whether the account with id `name` may review its own bank's held payments."""
    if account.serial == ROOT_SERIAL:
        return True
    appointment = appointment_of(working, account.participant)
    return appointment is not None and name in appointment.deciders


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
