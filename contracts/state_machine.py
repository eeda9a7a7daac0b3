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
from typing import Any, Final

from tallystick.contracts import outcomes
from tallystick.contracts.accounts import open_account, replace_keys
from tallystick.contracts.attestations import assessment_of, attest
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.block_end import expire_overdue, settle_resolved
from tallystick.contracts.deadlines import deadline_error, orderable_until, reserved_since_ms
from tallystick.contracts.execution_cost import (
    PLAIN_PAYMENTS,
    WORK_SIGNATURE,
    WORK_TRANSACTION,
    charge_endings,
    charge_transaction,
    transaction_budget,
    work_of_all,
)
from tallystick.contracts.governance import change
from tallystick.contracts.holds import decide, expire_entries, is_still_held
from tallystick.contracts.incoming_log import extend_log
from tallystick.contracts.instructions import instruct
from tallystick.contracts.invariants import (
    check_consumed_once,
    check_legs,
    check_records,
    check_reserved,
    check_supply,
    check_waiting,
)
from tallystick.contracts.issuance import issue, redeem
from tallystick.contracts.membership import activate_spare, change_members
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.pending import record_at
from tallystick.contracts.policy import change_policy, link_customer
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, Level, level_in
from tallystick.contracts.queues.calendars import extend_day, set_calendar
from tallystick.contracts.queues.checks import check_queues
from tallystick.contracts.queues.management import manage_queue
from tallystick.contracts.queues.schedule import run_passes
from tallystick.contracts.receipt_leaves import LEAVES, leaves_of_ended
from tallystick.contracts.replay_protection import HeldPaymentExpiry, consume, window_records
from tallystick.contracts.resolutions import resolve
from tallystick.contracts.restrictions import restrict, seize
from tallystick.contracts.reviewers import appoint
from tallystick.contracts.seeds import replace_seed
from tallystick.contracts.state import (
    Account,
    BlockInput,
    BlockResult,
    CheckedTransaction,
    StateReader,
    WorkingSet,
    level_of,
)
from tallystick.contracts.transfers import pay, transfer
from tallystick.contracts.upgrade import raise_level
from tallystick.network.proofs.pending_records import pending_key
from tallystick.network.proofs.receipts import INTERIM
from tallystick.network.wire.errors import broken
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import (
    RaiseLevel,
)
from tallystick.network.wire.transactions.codec import KIND_OF

_INTERIM: Final = int(min(INTERIM))

Contract = Callable[[WorkingSet, Any, Account], Decision]

_CONTRACTS: Final[dict[str, Contract]] = {
    "open_account": open_account,
    "issue": issue,
    "transfer": transfer,
    "change_members": change_members,
    "activate_spare": activate_spare,
    "replace_keys": replace_keys,
    "change": change,
    "payment": pay,
    "decide": decide,
    "attest": attest,
    "appoint": appoint,
    "change_policy": change_policy,
    "link_customer": link_customer,
    "restrict": restrict,
    "seize": seize,
    "instruction": instruct,
    "resolve": resolve,
    "redeem": redeem,
    "manage_queue": manage_queue,
    "set_calendar": set_calendar,
    "extend_day": extend_day,
    "replace_seed": replace_seed,
}
"""The contracts, keyed by their names in the protocol level table."""


class _Contracts(dict[type, Contract]):
    """Maps each transaction type to the contract that executes it."""

    def __missing__(self, kind: type) -> Contract:
        broken(
            "the block contains a transaction type that its protocol level does not support",
            kind=kind.__name__,
        )


_EXECUTED_BY: Final = {
    number: _Contracts({KIND_OF[kind]: _CONTRACTS[name] for kind, name in level.kinds})
    for number, level in LEVELS.items()
}
"""The contracts of each protocol level, keyed by level number."""

_RAISING: Final = _Contracts({RaiseLevel: raise_level})
"""The only contract that runs in a protocol upgrade block, at any level."""


def kinds_of(level: Level) -> AbstractSet[type]:
    """Return the transaction types that a protocol level allows. The protocol upgrade transaction
    (`RaiseLevel`) is always allowed and is not listed.
    """
    return frozenset(_EXECUTED_BY[level.number])


def check_block(state: StateReader, block: BlockInput) -> RejectReason | None:
    """Return the reason why a block is invalid on its parent state, or None if it is valid.

    The possible reasons are BLOCK_TOO_LARGE, WRONG_CHAIN, WRONG_LANE, PAST_DEADLINE,
    TOO_FAR_DEADLINE, ALREADY_ORDERED and NOT_AT_THIS_LEVEL. A protocol upgrade block can also fail
    with RAISE_NOT_ALONE or with any reason that rejects the upgrade.
    """
    transactions, parameters = block.transactions, block.parameters
    count = len(transactions)
    kinds = {type(checked.transaction) for checked in transactions}
    if RaiseLevel in kinds:
        return RejectReason.RAISE_NOT_ALONE if count > 1 else _raise_fault(state, block)
    if not kinds <= _EXECUTED_BY[level_of(state).number].keys():
        return RejectReason.NOT_AT_THIS_LEVEL
    if count > parameters.block_transactions_max:
        return RejectReason.BLOCK_TOO_LARGE
    # A block with a single transaction is exempt, or an expensive transaction could never be
    # ordered.
    work = work_of_all([checked.transaction for checked in transactions])
    if count > 1 and work > parameters.block_work_max:
        return RejectReason.BLOCK_TOO_LARGE
    if len({checked.digest for checked in transactions}) != count:
        return RejectReason.ALREADY_ORDERED
    body_ids = {checked.body_id for checked in transactions}
    if len(body_ids) != count:
        return RejectReason.ALREADY_ORDERED
    return _ordering_fault(state, block, body_ids)


def _raise_fault(state: StateReader, block: BlockInput) -> RejectReason | None:
    """Check a block that contains a protocol upgrade. Return the reason why the upgrade would be
    rejected, or None if it would succeed.
    """
    checked = block.transactions[0]
    fault = _ordering_fault(state, block, {checked.body_id})
    if fault is not None:
        return fault
    made = _decide(WorkingSet(state, block), checked, _RAISING)
    return BY_NUMBER[made.reason] if made.reason else None


def _ordering_fault(
    state: StateReader, block: BlockInput, body_ids: AbstractSet[bytes]
) -> RejectReason | None:
    """Return the reason for the first transaction that cannot be ordered in this block, or None."""
    chain, lane, time_ms = block.chain, block.lane, block.time_ms
    validity_ms = block.parameters.max_validity_ms
    earliest_ms, latest_ms = orderable_until(time_ms, validity_ms)
    since_ms = reserved_since_ms(time_ms, block.parameters)
    taken = state.taken({checked.key for checked in block.transactions}, since_ms)
    rejected = state.rejected_without_id(body_ids)
    again = bool(taken or rejected)
    for checked in block.transactions:
        transaction = checked.transaction
        if transaction.chain != chain:
            return RejectReason.WRONG_CHAIN
        if transaction.lane != lane:
            return RejectReason.WRONG_LANE
        if not earliest_ms <= transaction.valid_until_ms <= latest_ms:
            return deadline_error(transaction.valid_until_ms, time_ms, validity_ms)
        if again and (taken.get(checked.key) == checked.digest or checked.body_id in rejected):
            return RejectReason.ALREADY_ORDERED
    return None


def execute_block(state: StateReader, block: BlockInput) -> BlockResult:
    """Execute a block that passed `check_block`, and return its state changes and outcomes.

    From level 7, execution stops at the first transaction that the block's budget no longer covers.
    The result is then that of a block of the earlier transactions, as many as it has `reasons`.

    The result is deterministic: the same state and block give the same result on every node. Raises
    only `InvariantError`, which indicates a bug.
    """
    working = WorkingSet(state, block, assessment_of)
    entries_max = block.parameters.block_transactions_max
    level, contracts = working.level, _EXECUTED_BY[working.level.number]
    if len(block.transactions) == 1 and type(block.transactions[0].transaction) is RaiseLevel:
        # An upgrade block runs no other logic of the current level and has a version 1 receipt.
        if level.lapses:
            entries_max = 0
        level, contracts = LEVELS[1], _RAISING
    if level.cost == 1:
        made = [_decide(working, checked, contracts) for checked in block.transactions]
    else:
        made = _decide_within_budget(working, block, contracts)
        block = replace(block, transactions=block.transactions[: len(made)])
    consumed, rejected = consume(block, made)
    held_expiry = HeldPaymentExpiry(len(working.ending), partial(is_still_held, working))
    windows, closing = window_records(state, block, consumed, entries_max, held_expiry)
    if level.lapses:
        expire_entries(working, closing)
    if level.controls:
        expire_overdue(working, entries_max, transaction_budget(block.parameters))
    ended = settle_resolved(working)
    passes = run_passes(working, block) if level.queues else []
    if level.cost > 1:
        charge_endings(working)
    ended += settle_resolved(working, len(ended))
    incoming = extend_log(working) if level.controls and (made or ended) else b""
    records = working.records()
    working.controls.close()
    records.update(windows)
    leaves = LEAVES[level.leaf](block, made, working.accounts)
    leaves.outcomes.extend(leaves_of_ended(block, ended))
    result = BlockResult(
        accounts=working.changed,
        records=records,
        outcomes=leaves.outcomes,
        findings=leaves.findings,
        reasons=[decision.reason for decision in made],
        taken=working.taken,
        rejected_without_id=rejected,
        consumed=consumed,
        next_members=None if working.membership is None else working.membership.voting(),
        rekeyed=tuple(working.rekeyed),
        ended=tuple(ended),
        passes=tuple(passes),
        incoming=incoming,
        work=0 if level.cost == 1 else working.meter.work,
    )
    _check_result(state, block, result, working, level, made)
    return result


def _check_result(
    state: StateReader,
    block: BlockInput,
    result: BlockResult,
    working: WorkingSet,
    level: Level,
    decisions: Sequence[Decision],
) -> None:
    """Raise `InvariantError` if a block that ran under `level` has broken an invariant."""
    records = result.records
    check_records(records, level_in(records[LEVEL_KEY]) if LEVEL_KEY in records else working.level)
    interim = [
        block.transactions[index].digest
        for index, decision in enumerate(decisions)
        if decision.status >= _INTERIM
    ]
    check_supply(working.versions(), working.issued, check_waiting(state, result, interim))
    check_consumed_once(result, len(block.transactions))
    if level.controls:
        check_reserved(state, result)
    if level.instructions:
        check_legs(state, block, result)
    if level.queues:
        check_queues(state, result)


def _decide_within_budget(
    working: WorkingSet, block: BlockInput, contracts: _Contracts
) -> list[Decision]:
    """Execute transactions until the block's budget is spent. The first one always runs."""
    meter, budget = working.meter, transaction_budget(block.parameters)
    decisions = []
    for checked in block.transactions:
        transaction, decision = checked.transaction, _decide(working, checked, contracts)
        decisions.append(decision)
        if type(transaction) in PLAIN_PAYMENTS and not decision.reason:
            meter.work += WORK_TRANSACTION + WORK_SIGNATURE * len(transaction.witnesses)
        else:
            charge_transaction(working, transaction)
        if meter.work >= budget:
            break
    return decisions


def _decide(working: WorkingSet, checked: CheckedTransaction, contracts: _Contracts) -> Decision:
    """Execute one transaction and return its result.

    The transaction uses up its id if the account's keys signed it and the id is unused.
    """
    transaction = checked.transaction
    payer = working.accounts[transaction.account]
    if payer is None:
        return outcomes.UNKNOWN_ACCOUNT
    if not meets_threshold(payer, transaction.witnesses):
        return outcomes.WRONG_KEYS
    key, taken = checked.key, working.taken
    if key in taken or key in working.taken_before:
        return outcomes.ID_TAKEN
    if payer.began and working.level.instructions:
        pending = pending_key(payer.participant, transaction.account, transaction.id)
        if working.record(pending) is not None and record_at(working, pending) is not None:
            return outcomes.ID_TAKEN
    taken[key] = checked.digest
    return contracts[type(transaction)](working, transaction, payer)
