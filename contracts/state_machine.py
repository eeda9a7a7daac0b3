"""Validates a block and executes its transactions in order, using pure integer-only code.

`check_block` determines whether a block is valid on its parent state. `execute_block` gives each
transaction exactly one outcome and never raises for a bad transaction. The checks run in this
order: account, keys, id, then the rules of the transaction type. Keys are checked before the id so
that only the account's key holders can use up its ids. The id is checked before the remaining rules
because a used id is rejected regardless of content.

Decoding and signature verification happen on admission, in `tallystick.node.core`. Merkle trees and
roots are in `tallystick.network.proofs`.
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from operator import sub
from typing import Any, Final

from tallystick.common.errors import fail_invariant
from tallystick.contracts import outcomes
from tallystick.contracts.accounts import open_account, replace_keys
from tallystick.contracts.attestations import attest, get_assessment
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.bank_status import find_status_error
from tallystick.contracts.banks import change_bank, scan_leaving_bank_accounts
from tallystick.contracts.block_end import expire_overdue_payments, settle_resolved_payments
from tallystick.contracts.blocked_amounts import allow_attester_block
from tallystick.contracts.customers import link_customer, unlink_customer
from tallystick.contracts.deadlines import (
    find_deadline_error,
    get_valid_deadline_range,
    id_reuse_cutoff_ms,
)
from tallystick.contracts.execution_cost import (
    PLAIN_PAYMENTS,
    WORK_SIGNATURE,
    WORK_TRANSACTION,
    charge_ended_payments,
    charge_transaction,
    total_transaction_cost,
    transaction_budget,
)
from tallystick.contracts.governance import apply_change
from tallystick.contracts.holds import decide_held_payment, expire_entries, is_still_held
from tallystick.contracts.incoming_log import update_incoming_log_head
from tallystick.contracts.instructions import execute_instruction
from tallystick.contracts.invariants import (
    check_blocked_totals,
    check_legs_settled_atomically,
    check_pending_outcomes,
    check_processed_exactly_once,
    check_records,
    check_reserved_totals,
    check_supply,
)
from tallystick.contracts.issuance import change_asset, issue, redeem
from tallystick.contracts.membership import activate_spare, change_members, lift_epoch_limit
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.pause_control import attest_or_pause
from tallystick.contracts.pending import read_pending_record
from tallystick.contracts.policy import change_policy
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, Level, decode_level
from tallystick.contracts.queue_book import PassReport
from tallystick.contracts.queues.calendars import extend_day, set_calendar
from tallystick.contracts.queues.checks import check_queues
from tallystick.contracts.queues.management import manage_queue
from tallystick.contracts.queues.schedule import run_passes
from tallystick.contracts.receipt_leaves import LEAF_ENCODERS, encode_resolved_leaves
from tallystick.contracts.replay_protection import (
    HeldPaymentExpiry,
    build_replay_entries,
    update_window_records,
)
from tallystick.contracts.resolutions import resolve_instruction
from tallystick.contracts.restrictions import apply_restriction, seize_funds
from tallystick.contracts.reviewers import appoint_reviewers
from tallystick.contracts.seeds import replace_seed
from tallystick.contracts.signing_limits import (
    is_authorized,
    is_within_limits,
    record_single_signer_debit,
    set_limit_signers,
    set_signing_limits,
)
from tallystick.contracts.state import (
    Account,
    BlockInput,
    BlockResult,
    CheckedTransaction,
    ResolvedPayment,
    StateReader,
    WorkingSet,
    read_level,
)
from tallystick.contracts.transfers import pay, transfer
from tallystick.contracts.upgrade import raise_level
from tallystick.network.proofs.pending_records import pending_key
from tallystick.network.proofs.receipts import INTERIM_STATUSES
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import (
    Instruction,
    RaiseLevel,
    Transaction,
)
from tallystick.network.wire.transactions.codec import KIND_BY_NUMBER

_INTERIM: Final = int(min(INTERIM_STATUSES))

Contract = Callable[[WorkingSet, Any, Account], Decision]

_CONTRACTS: Final[dict[str, Contract]] = {
    "open_account": open_account,
    "issue": issue,
    "transfer": transfer,
    "change_members": change_members,
    "activate_spare": activate_spare,
    "replace_keys": replace_keys,
    "change": apply_change,
    "payment": pay,
    "decide": decide_held_payment,
    "attest": attest,
    "attest_or_pause": attest_or_pause,
    "appoint": appoint_reviewers,
    "change_policy": change_policy,
    "link_customer": link_customer,
    "restrict": apply_restriction,
    "seize": seize_funds,
    "instruction": execute_instruction,
    "resolve": resolve_instruction,
    "redeem": redeem,
    "manage_queue": manage_queue,
    "set_calendar": set_calendar,
    "extend_day": extend_day,
    "replace_seed": replace_seed,
    "set_signing_limits": set_signing_limits,
    "change_bank": change_bank,
    "change_asset": change_asset,
    "lift_epoch_limit": lift_epoch_limit,
    "set_limit_signers": set_limit_signers,
    "unlink_customer": unlink_customer,
}
"""The contracts, keyed by their names in the protocol level table."""


class _Contracts(dict[type, Contract]):
    """Maps each transaction type to the contract that executes it."""

    def __missing__(self, kind: type) -> Contract:
        fail_invariant(
            "the block contains a transaction type that its protocol level does not support",
            kind=kind.__name__,
        )


def _execute_if_status_allows(
    contract: Contract, working_set: WorkingSet, transaction: Transaction, sender: Account
) -> Decision:
    if working_set.controls.bank_flags and (
        reason := find_status_error(working_set, transaction, sender)
    ):
        return outcomes.rejected_decision(reason)
    return contract(working_set, transaction, sender)


def _select_contracts(level: Level) -> _Contracts:
    contracts = _Contracts({KIND_BY_NUMBER[kind]: _CONTRACTS[name] for kind, name in level.kinds})
    if level.changes_banks:
        for kind in contracts.keys() - {*PLAIN_PAYMENTS, Instruction}:
            contracts[kind] = partial(_execute_if_status_allows, contracts[kind])
    return contracts


_CONTRACTS_BY_LEVEL: Final = {number: _select_contracts(level) for number, level in LEVELS.items()}
"""The contracts of each protocol level, keyed by level number."""

_UPGRADE_CONTRACTS: Final = _Contracts({RaiseLevel: raise_level})
"""The only contract that runs in a protocol upgrade block, at any level."""


def allowed_transaction_types(level: Level) -> AbstractSet[type]:
    """Return the transaction types that a protocol level allows. The protocol upgrade transaction
    (`RaiseLevel`) is always allowed and is not listed.
    """
    return frozenset(_CONTRACTS_BY_LEVEL[level.number])


def check_block(state: StateReader, block: BlockInput) -> RejectReason | None:
    """Return the reason why a block is invalid on its parent state, or None if it is valid.

    The possible reasons are BLOCK_TOO_LARGE, WRONG_CHAIN, WRONG_LANE, PAST_DEADLINE,
    TOO_FAR_DEADLINE, ALREADY_ORDERED and NOT_AT_THIS_LEVEL. A protocol upgrade block can also fail
    with RAISE_NOT_ALONE or with any reason that rejects the upgrade.
    """
    transactions = block.transactions
    parameters = block.parameters
    tx_count = len(transactions)
    kinds = {type(checked_tx.transaction) for checked_tx in transactions}
    if RaiseLevel in kinds:
        return RejectReason.RAISE_NOT_ALONE if tx_count > 1 else _find_upgrade_error(state, block)
    allowed_kinds = _CONTRACTS_BY_LEVEL[read_level(state).number].keys()
    if not kinds <= allowed_kinds:
        return RejectReason.NOT_AT_THIS_LEVEL
    if tx_count > parameters.block_transactions_max:
        return RejectReason.BLOCK_TOO_LARGE
    # A block with a single transaction is exempt, or an expensive transaction could never be
    # ordered.
    cost = total_transaction_cost([checked_tx.transaction for checked_tx in transactions])
    if tx_count > 1 and cost > parameters.block_work_max:
        return RejectReason.BLOCK_TOO_LARGE
    if len({checked_tx.digest for checked_tx in transactions}) != tx_count:
        return RejectReason.ALREADY_ORDERED
    body_ids = {checked_tx.body_id for checked_tx in transactions}
    if len(body_ids) != tx_count:
        return RejectReason.ALREADY_ORDERED
    return _find_ordering_error(state, block, body_ids)


def _find_upgrade_error(state: StateReader, block: BlockInput) -> RejectReason | None:
    """Check a block that contains a protocol upgrade. Return the reason why the upgrade would be
    rejected, or None if it would succeed.
    """
    checked = block.transactions[0]
    error = _find_ordering_error(state, block, {checked.body_id})
    if error is not None:
        return error
    decision = _execute_transaction(WorkingSet(state, block), checked, _UPGRADE_CONTRACTS)
    return BY_NUMBER[decision.reason] if decision.reason else None


def _find_ordering_error(
    state: StateReader, block: BlockInput, body_ids: AbstractSet[bytes]
) -> RejectReason | None:
    """Return the reason for the first transaction that cannot be ordered in this block, or None."""
    chain, lane, time_ms = block.chain, block.lane, block.time_ms
    validity_ms = block.parameters.max_validity_ms
    earliest_ms, latest_ms = get_valid_deadline_range(time_ms, validity_ms)
    since_ms = id_reuse_cutoff_ms(time_ms, block.parameters)
    used_ids = state.find_used_ids({checked_tx.key for checked_tx in block.transactions}, since_ms)
    rejected_hashes = state.find_rejected_without_id(body_ids)
    has_duplicates = bool(used_ids or rejected_hashes)
    for checked_tx in block.transactions:
        transaction = checked_tx.transaction
        if transaction.chain != chain:
            return RejectReason.WRONG_CHAIN
        if transaction.lane != lane:
            return RejectReason.WRONG_LANE
        if not earliest_ms <= transaction.valid_until_ms <= latest_ms:
            return find_deadline_error(transaction.valid_until_ms, time_ms, validity_ms)
        if has_duplicates and (
            used_ids.get(checked_tx.key) == checked_tx.digest
            or checked_tx.body_id in rejected_hashes
        ):
            return RejectReason.ALREADY_ORDERED
    return None


def _create_working_set(state: StateReader, block: BlockInput) -> WorkingSet:
    working_set = WorkingSet(state, block, get_assessment)
    if working_set.level.guards_pending and not working_set.level.blocks_any_reference:
        working_set.controls.on_screened_credit = partial(allow_attester_block, working_set)
    return working_set


def execute_block(state: StateReader, block: BlockInput) -> BlockResult:
    """Execute a block that passed `check_block`, and return its state changes and outcomes.

    From level 7, execution stops at the first transaction that the block's budget no longer covers.
    The result is then that of a block of the earlier transactions, as many as it has `reasons`.

    The result is deterministic: the same state and block give the same result on every node. Raises
    only `InvariantError`, which indicates a bug.
    """
    working_set = _create_working_set(state, block)
    entries_max = block.parameters.block_transactions_max
    level = working_set.level
    contracts = _CONTRACTS_BY_LEVEL[level.number]
    if len(block.transactions) == 1 and type(block.transactions[0].transaction) is RaiseLevel:
        # An upgrade block runs no other logic of the current level and has a version 1 receipt.
        if level.lapses:
            entries_max = 0
        level, contracts = LEVELS[1], _UPGRADE_CONTRACTS
    if level.cost == 1:  # execution is not metered
        decisions = [
            _execute_transaction(working_set, checked, contracts) for checked in block.transactions
        ]
    else:
        decisions = _execute_within_budget(working_set, block, contracts)
        block = replace(block, transactions=block.transactions[: len(decisions)])

    # Expire what is overdue, run netting, and move the funds of the payments that have ended.
    replay_entries, rejected_hashes = build_replay_entries(block, decisions)
    held_expiry = HeldPaymentExpiry(
        len(working_set.ended_payments), partial(is_still_held, working_set)
    )
    window_records, expired_entries = update_window_records(
        state, block, replay_entries, entries_max, held_expiry
    )
    if level.lapses:
        expire_entries(working_set, expired_entries)
    if level.controls:
        expire_overdue_payments(working_set, entries_max, transaction_budget(block.parameters))
    ended_payments, passes = _settle_and_net(working_set, block, level)
    if level.changes_banks:
        scan_leaving_bank_accounts(working_set)

    has_outcomes = decisions or ended_payments
    log_batch = update_incoming_log_head(working_set) if level.controls and has_outcomes else b""
    records = working_set.changed_records()
    working_set.controls.close()
    records.update(window_records)
    leaves = LEAF_ENCODERS[level.leaf](block, decisions, working_set.accounts)
    leaves.outcomes.extend(encode_resolved_leaves(block, ended_payments))
    membership, readings = working_set.membership, working_set.meter.readings
    result = BlockResult(
        accounts=working_set.changed_accounts,
        records=records,
        outcomes=leaves.outcomes,
        findings=leaves.findings,
        reasons=[decision.reason for decision in decisions],
        used_ids=working_set.used_ids,
        rejected_without_id=rejected_hashes,
        replay_entries=replay_entries,
        next_members=None if membership is None else membership.to_epoch_members(),
        rekeyed=tuple(working_set.rekeyed),
        resolved_payments=tuple(ended_payments),
        passes=tuple(passes),
        incoming=log_batch,
        work=0 if level.cost == 1 else working_set.meter.work,
        transaction_work=tuple(map(sub, readings[1:], readings)),
    )
    _check_result(state, block, result, working_set, level, decisions)
    return result


def _settle_and_net(
    working_set: WorkingSet, block: BlockInput, level: Level
) -> tuple[list[ResolvedPayment], list[PassReport]]:
    """Move the funds of the payments that have ended, before and after the netting passes."""
    ended_payments = settle_resolved_payments(working_set)
    passes = run_passes(working_set, block) if level.queues else []
    if level.cost > 1:
        charge_ended_payments(working_set)
    ended_payments += settle_resolved_payments(working_set, len(ended_payments))
    return ended_payments, passes


def _check_result(
    state: StateReader,
    block: BlockInput,
    result: BlockResult,
    working_set: WorkingSet,
    level: Level,
    decisions: Sequence[Decision],
) -> None:
    """Raise `InvariantError` if a block that ran under `level` has broken an invariant."""
    records = result.records
    next_level = decode_level(records[LEVEL_KEY]) if LEVEL_KEY in records else working_set.level
    check_records(records, next_level)
    interim_digests = [
        block.transactions[index].digest
        for index, decision in enumerate(decisions)
        if decision.status >= _INTERIM
    ]
    account_changes = working_set.account_changes()
    reserved_changes = check_pending_outcomes(state, result, interim_digests)
    check_supply(account_changes, working_set.issued, reserved_changes)
    check_processed_exactly_once(result, len(block.transactions))
    if level.controls:
        check_reserved_totals(state, result)
    if level.separates_blocks:
        check_blocked_totals(state, result)
    if level.instructions:
        check_legs_settled_atomically(state, block, result)
    if level.queues:
        check_queues(state, result)


def _execute_within_budget(
    working_set: WorkingSet, block: BlockInput, contracts: _Contracts
) -> list[Decision]:
    """Execute transactions until the block's budget is spent. The first one always runs."""
    meter = working_set.meter
    budget = transaction_budget(block.parameters)
    decisions = []
    meter.readings.append(meter.work)
    for checked_tx in block.transactions:
        transaction = checked_tx.transaction
        decision = _execute_transaction(working_set, checked_tx, contracts)
        decisions.append(decision)
        if type(transaction) in PLAIN_PAYMENTS and not decision.reason:
            meter.work += WORK_TRANSACTION + WORK_SIGNATURE * len(transaction.witnesses)
        else:
            charge_transaction(working_set, transaction)
        meter.readings.append(meter.work)
        if meter.work >= budget:
            break
    return decisions


def _execute_transaction(
    working_set: WorkingSet, checked_tx: CheckedTransaction, contracts: _Contracts
) -> Decision:
    """Execute one transaction and return its result.

    The transaction uses up its id if the account's keys signed it and the id is unused.
    """
    transaction = checked_tx.transaction
    payer = working_set.accounts[transaction.account]
    if payer is None:
        return outcomes.UNKNOWN_ACCOUNT
    is_below_threshold = not meets_threshold(payer, transaction.witnesses)
    if is_below_threshold and not is_authorized(working_set, transaction, payer):
        return outcomes.WRONG_KEYS
    key = checked_tx.key
    used_ids = working_set.used_ids
    if key in used_ids or key in working_set.previously_used_ids:
        return outcomes.ID_TAKEN
    if payer.began and working_set.level.instructions:
        # A pending instruction also keeps its id in use.
        record_key = pending_key(payer.participant, transaction.account, transaction.id)
        if (
            working_set.record(record_key) is not None
            and read_pending_record(working_set, record_key) is not None
        ):
            return outcomes.ID_TAKEN
    if is_below_threshold:
        return _execute_under_signing_limit(working_set, checked_tx, payer, contracts)
    used_ids[key] = checked_tx.digest
    return contracts[type(transaction)](working_set, transaction, payer)


def _execute_under_signing_limit(
    working_set: WorkingSet, checked_tx: CheckedTransaction, payer: Account, contracts: _Contracts
) -> Decision:
    """Execute a debit that one key of a multi-signature account signed.

    The 24-hour limit is checked after the id, so that the retry of a payment that used up the limit
    is reported as a duplicate. A debit over a limit leaves its id unused, because any party can
    strip a signature from a fully signed payment.
    """
    transaction = checked_tx.transaction
    if not is_within_limits(working_set, transaction, payer, working_set.time_ms):
        return outcomes.WRONG_KEYS
    working_set.used_ids[checked_tx.key] = checked_tx.digest
    decision = contracts[type(transaction)](working_set, transaction, payer)
    is_settled_or_pending = not decision.reason or decision.status >= _INTERIM
    if is_settled_or_pending and transaction.totals_by_asset():
        record_single_signer_debit(working_set, transaction)
    return decision
