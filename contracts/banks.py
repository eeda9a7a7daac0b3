"""The contract that admits a bank and changes its status, and the check of a leaving bank's funds.

`bank_status` and `aml.controls` apply a status, and `key_recovery` has the other actions.

No account of a leaving bank can receive funds, so an account that is once seen empty stays empty.
Each block therefore checks a few more accounts, and the bank can leave when all have been seen.
"""

from typing import Final

from tallystick.common.errors import require_present
from tallystick.contracts import outcomes
from tallystick.contracts.authorization import ROOT_SERIAL, ROOT_TIER
from tallystick.contracts.bank_status import (
    find_inactive_reason,
    get_bank_flags,
    is_suspended,
    track_recovery,
)
from tallystick.contracts.governance import read_added_assets
from tallystick.contracts.key_history import read_recovery, write_recovery
from tallystick.contracts.key_recovery import find_recovery_error, install_recovered_keys
from tallystick.contracts.outcomes import Decision, rejected_decision
from tallystick.contracts.roles import (
    get_governor_bank,
    get_limit_author,
    get_role_holder,
    is_governor,
    record_governor_activity,
)
from tallystick.contracts.state import (
    MEMBERS_KEY,
    MEMBERSHIP,
    Account,
    Participant,
    WorkingSet,
    decode_record,
)
from tallystick.network.proofs.bank_records import (
    BANKS,
    BANKS_KEY,
    DEPARTURE,
    BankEntry,
    BankFlag,
    BanksRecord,
    DepartureRecord,
    apply_bank_change,
    apply_recovery_change,
    bank_digest,
    decode_banks,
    departure_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis, account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import fold_name
from tallystick.network.wire.transactions import ChangeBank
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction

DEPARTURE_ACCOUNTS_MAX: Final = 256
"""The accounts of a leaving bank that one block checks for funds."""

WORK_BANK_ENTRY: Final = 4
"""The metered cost, per bank, of comparing names and of rewriting the `banks` record."""


def change_bank(working_set: WorkingSet, change: ChangeBank, sender: Account) -> Decision:
    """Apply a `BankAction`, or reject it without changing anything."""
    if change.action == BankAction.ADMIT:
        error = _find_admission_error(working_set, change)
    elif not working_set.has_participant(change.bank):
        error = RejectReason.UNKNOWN_PARTICIPANT
    elif get_bank_flags(working_set, change.bank) & BankFlag.LEFT:
        error = RejectReason.BANK_LEFT
    elif change.action in STATUS_ACTIONS:
        error = _find_transition_error(working_set, change)
    else:
        error = find_recovery_error(working_set, change, sender)
    if error is not None:
        return rejected_decision(error)
    if change.action == BankAction.ADMIT:
        _create_bank(working_set, change)
    elif change.action == BankAction.COMPLETE_RECOVERY:
        install_recovered_keys(working_set, change)
    elif change.action in (BankAction.CANCEL_LEAVING, BankAction.COMPLETE_LEAVING):
        working_set.delete(departure_key(change.bank))
    if change.action == BankAction.ADMIT or change.action in STATUS_ACTIONS:
        _write_bank_entry(working_set, change)
    track_recovery(working_set, change)
    recovery = read_recovery(working_set, change.bank)
    new_recovery = apply_recovery_change(recovery, change, working_set.time_ms)
    if new_recovery != recovery:
        write_recovery(working_set, change.bank, new_recovery)
    if is_governor(working_set, change.account):
        record_governor_activity(working_set)
    return outcomes.SETTLED


def _get_genesis(working_set: WorkingSet) -> Genesis:
    return require_present(working_set.genesis, "a bank was changed without the genesis document")


def _read_bank_entries(working_set: WorkingSet) -> dict[int, BankEntry]:
    return {entry.id: entry for entry in decode_banks(working_set.record(BANKS_KEY))}


def _write_bank_entry(working_set: WorkingSet, change: ChangeBank) -> None:
    entries = _read_bank_entries(working_set)
    name = working_set.get_participant(change.bank).name
    entry = apply_bank_change(entries.get(change.bank), name, change, working_set.height)
    entries[change.bank] = require_present(entry, "a change of status left no entry")
    working_set.meter.work += WORK_BANK_ENTRY * len(entries)
    value = BANKS.encode(BanksRecord(1, tuple(entries[bank] for bank in sorted(entries))))
    working_set.written_records[BANKS_KEY] = value
    working_set.controls.load_bank_flags(value)


def _find_admission_error(working_set: WorkingSet, change: ChangeBank) -> RejectReason | None:
    if not is_governor(working_set, change.account):
        return RejectReason.NOT_PERMITTED
    if working_set.has_participant(change.bank):
        return RejectReason.BANK_EXISTS
    banks = Banks.of(_get_genesis(working_set), _read_bank_entries(working_set).values())
    working_set.meter.work += WORK_BANK_ENTRY * len(banks)
    if fold_name(change.name) in {fold_name(bank.name) for bank in banks}:
        return RejectReason.BANK_NAME_USED
    return RejectReason.TOO_MANY_BANKS if len(banks) >= bounds.PARTICIPANTS_MAX else None


def _create_bank(working_set: WorkingSet, change: ChangeBank) -> None:
    """Create the participant and its root account.

    The outcome lists no opened account, or readers would assign it to the sender's bank.
    """
    root = Account(
        participant=change.bank,
        serial=ROOT_SERIAL,
        tier=ROOT_TIER,
        threshold=change.threshold,
        keys=change.keys,
        seed=change.seed,
    )
    root_id = account_id(working_set.chain, ParticipantId(change.bank), ROOT_SERIAL)
    working_set.add_account(root_id, root)
    working_set.participants[change.bank] = Participant(1, change.name, ROOT_SERIAL + 1)


def _find_transition_error(working_set: WorkingSet, change: ChangeBank) -> RejectReason | None:
    """Return why a bank's status cannot change as requested, or None if it can."""
    bank = change.bank
    action = change.action
    if not is_governor(working_set, change.account):
        return RejectReason.NOT_PERMITTED
    if change.replaces != bank_digest(_read_bank_entries(working_set).get(bank)):
        return RejectReason.STALE
    if action in (BankAction.SUSPEND, BankAction.START_LEAVING):
        if bank == get_governor_bank(working_set):
            return RejectReason.GOVERNORS_BANK
        other_flag = BankFlag.LEAVING if action == BankAction.SUSPEND else BankFlag.SUSPENDED
        return find_inactive_reason(working_set, bank, ignored=other_flag)
    if action == BankAction.REINSTATE:
        return None if is_suspended(working_set, bank) else RejectReason.BANK_NOT_SUSPENDED
    if not get_bank_flags(working_set, bank) & BankFlag.LEAVING:
        return RejectReason.BANK_NOT_LEAVING
    return None if action == BankAction.CANCEL_LEAVING else _find_departure_error(working_set, bank)


def _find_departure_error(working_set: WorkingSet, bank: int) -> RejectReason | None:
    """Return what still ties a leaving bank to the network, or None."""
    membership = working_set.membership or require_present(
        decode_record(MEMBERSHIP, working_set.record(MEMBERS_KEY)),
        "the ledger has no validator set",
    )
    if any(member.participant == bank for member in membership.members):
        return RejectReason.BANK_HAS_VALIDATOR
    holder_ids = [get_role_holder(working_set, role) for role in working_set.level.roles]
    holder_ids.append(get_limit_author(working_set, None))
    for holder_id in filter(None, holder_ids):
        holder = working_set.accounts[holder_id]
        if holder is not None and holder.participant == bank:
            return RejectReason.BANK_HAS_ROLE
    asset_codes = [asset.code for asset in _get_genesis(working_set).assets]
    asset_codes += read_added_assets(working_set)
    for code in asset_codes:
        if require_present(working_set.assets[code], "a listed asset is missing").issuer == bank:
            return RejectReason.BANK_ISSUES_ASSET
    # An account that has been seen empty can still queue a payment.
    if any(working_set.queues.get_entries(bank, code) for code in asset_codes):
        return RejectReason.BANK_HOLDS_FUNDS
    serial = _read_first_unchecked_serial(working_set, bank)
    if serial == working_set.get_participant(bank).next_serial:
        return None
    has_funds = _has_funds(working_set, bank, serial)
    return RejectReason.BANK_HOLDS_FUNDS if has_funds else RejectReason.ACCOUNTS_UNCHECKED


def scan_leaving_bank_accounts(working_set: WorkingSet) -> None:
    """Advance one leaving bank's cursor over its empty accounts. The banks take turns.

    Call this after all of the block's funds have moved. A credit that was admitted before the bank
    started to leave is then in a balance.
    """
    leaving_banks = [
        bank for bank, flags in working_set.controls.bank_flags.items() if flags & BankFlag.LEAVING
    ]
    if not leaving_banks:
        return
    bank = leaving_banks[working_set.height % len(leaving_banks)]
    start = serial = _read_first_unchecked_serial(working_set, bank)
    end = min(working_set.get_participant(bank).next_serial, start + DEPARTURE_ACCOUNTS_MAX)
    while serial < end and not _has_funds(working_set, bank, serial):
        serial += 1
    if serial > start:
        record = DepartureRecord(1, serial)
        working_set.written_records[departure_key(bank)] = DEPARTURE.encode(record)


def _read_first_unchecked_serial(working_set: WorkingSet, bank: int) -> int:
    record = decode_record(DEPARTURE, working_set.record(departure_key(bank)))
    return ROOT_SERIAL if record is None else record.next_serial


def _has_funds(working_set: WorkingSet, bank: int, serial: int) -> bool:
    """Return whether an account has a balance, or a pending payment whose funds could return."""
    account = require_present(
        working_set.accounts[account_id(working_set.chain, ParticipantId(bank), serial)],
        "a bank has no account with a serial number that it has used",
    )
    return account.began > account.ended or any(amount for _, amount in account.balances)
