"""Checks a transaction against the certified state before it is ordered: whether it is a duplicate,
whether it would be rejected, and which bank it belongs to.

Leaders share blocks between banks (`node.core.mempool.block_selection`). The contracts check
everything again at execution.
"""

from functools import partial
from typing import Final

from tallystick.contracts.authorization import has_single_signer, meets_threshold
from tallystick.contracts.deadlines import earliest_order_time_ms, find_deadline_error
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, decode_level
from tallystick.contracts.state import Account
from tallystick.contracts.state_machine import allowed_transaction_types
from tallystick.network.proofs.signing_limits import (
    find_signing_limit_error,
    is_one_key_cancellation,
    limit_signers_key,
    may_use_limits,
    signing_limits_key,
)
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.refusal_details import SECOND_SIGNATURE_DETAIL
from tallystick.network.wire.transactions import Instruction, Transaction
from tallystick.node.core.block_time import WallClockTracker, describe_clock_skew
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool

_BASE_KINDS: Final = allowed_transaction_types(LEVELS[1])
"""Transaction types that every protocol level supports."""


def is_foreign_account(ledger: Ledger, account: bytes, participant: ParticipantId | None) -> bool:
    """Return whether the account belongs to a bank other than the client's. If `participant` is
    None, the client may act for any bank.
    """
    record = None if participant is None else ledger.account(account)
    return record is not None and record.participant != participant


def find_existing_outcome(ledger: Ledger, body: CheckedBody) -> Answer | None:
    """Return the location of the receipt if the transaction has already been ordered, or None. A
    transaction is never ordered twice.
    """
    has_used_id = ledger.state.ids.find_digest(body.key) == body.digest
    # An instruction can end after the block that ordered it, and its id's row, were pruned.
    if has_used_id or type(body.transaction) is Instruction:
        final_position = ledger.state.find_resolution_position(body.digest)
        if final_position is not None:
            height, index = final_position
            return Answer("final", body.body_id, height=height, index=index)
        position = ledger.state.find_used_id(body.key) if has_used_id else None
        if position is not None:
            _, height, index = position
            return Answer("final", body.body_id, height=height, index=index)
    if ledger.state.was_rejected_without_id(body.body_id):
        rejection_position = ledger.state.find_rejection_position(body.body_id)
        if rejection_position is not None:
            height, index = rejection_position
            return Answer("final", body.body_id, height=height, index=index)
    return None


def find_refusal_reason(
    ledger: Ledger, body: CheckedBody, clock: WallClockTracker, now_ms: int
) -> tuple[RejectReason | None, int]:
    """Return the reason why the transaction would be rejected now, or None, together with the
    payer's bank.
    """
    transaction = body.transaction
    deadline_reason = _find_deadline_error(ledger, transaction.valid_until_ms, clock, now_ms)
    is_expired = deadline_reason is RejectReason.PAST_DEADLINE
    if is_expired and ledger.may_have_pruned(transaction.valid_until_ms):
        # PAST_DEADLINE would imply it was never ordered.
        deadline_reason = RejectReason.BELOW_SNAPSHOT
    if deadline_reason is not None:
        return deadline_reason, UNKNOWN_BANK
    account = ledger.account(transaction.account)
    if account is None:
        return RejectReason.UNKNOWN_ACCOUNT, UNKNOWN_BANK
    if not meets_threshold(account, transaction.witnesses):
        # The retry of a payment that used up the 24-hour limit must be reported as a duplicate.
        is_retry = ledger.state.ids.find_digest(body.key) is not None
        block_ms = None if is_retry else clock.estimate_block_time(now_ms, ledger.time_ms)
        if not _is_within_signing_limits(ledger, account, transaction, block_ms):
            return RejectReason.WRONG_KEYS, UNKNOWN_BANK
    if type(transaction) not in _BASE_KINDS:
        # Block time lags behind the client's clock, so a transaction that is too early for the next
        # block may be valid in a later one.
        validity_ms = ledger.genesis.parameters.max_validity_ms
        first_ms = earliest_order_time_ms(transaction.valid_until_ms, validity_ms)
        time_ms = max(first_ms, clock.estimate_block_time(now_ms, ledger.time_ms))
        return ledger.block_fault(ledger.link, time_ms, [body]), account.participant
    return None, account.participant


def _is_within_signing_limits(
    ledger: Ledger, account: Account, transaction: Transaction, time_ms: int | None
) -> bool:
    """Return whether one of the account's keys signed what its signing limits allow."""
    if not has_single_signer(account, transaction.witnesses) or not _is_named(ledger, transaction):
        return False
    limits = ledger.state.record(signing_limits_key(transaction.account))
    if find_signing_limit_error(limits, transaction, time_ms) is None:
        return True
    return (
        limits is not None
        and decode_level(ledger.state.record(LEVEL_KEY)).guards_pending
        and is_one_key_cancellation(transaction, account.participant, ledger.state.record)
    )


def _is_named(ledger: Ledger, transaction: Transaction) -> bool:
    """Return whether a transaction's only signer may use its account's signing limits."""
    signers_record = ledger.state.record(limit_signers_key(transaction.account))
    return may_use_limits(signers_record, transaction.witnesses[0].key)


def explain_wrong_keys(
    ledger: Ledger, transaction: Transaction, clock: WallClockTracker, now_ms: int
) -> str:
    """Return why a valid key needs a second signer, or an empty string for any other wrong keys."""
    account = ledger.account(transaction.account)
    if account is None or not has_single_signer(account, transaction.witnesses):
        return ""
    error = find_signing_limit_error(
        ledger.state.record(signing_limits_key(transaction.account)),
        transaction,
        clock.estimate_block_time(now_ms, ledger.time_ms),
    )
    if not _is_named(ledger, transaction):
        error = "the account's signing limits are reserved for other keys"
    return (
        f"{SECOND_SIGNATURE_DETAIL}{error}. This transaction needs {account.threshold} signatures."
    )


def _find_deadline_error(
    ledger: Ledger, valid_until_ms: int, clock: WallClockTracker, now_ms: int
) -> RejectReason | None:
    """Return the reason why a deadline is unacceptable, or None.

    PAST_DEADLINE is decided by the estimated time of the next block, and TOO_FAR_DEADLINE by the
    later of block time and our clock.
    """
    time_ms = ledger.time_ms
    validity_ms = ledger.genesis.parameters.max_validity_ms
    block_ms = clock.estimate_block_time(now_ms, time_ms)
    if find_deadline_error(valid_until_ms, block_ms, validity_ms) is RejectReason.PAST_DEADLINE:
        return RejectReason.PAST_DEADLINE
    # Just after startup, the latest block may be old. A transaction that is too far ahead of that
    # block's time stays pending until it can be ordered.
    latest_time_ms = max(time_ms, clock.to_wall_ms(now_ms))
    reason = find_deadline_error(valid_until_ms, latest_time_ms, validity_ms)
    return reason if reason is RejectReason.TOO_FAR_DEADLINE else None


def explain_clock_skew(
    ledger: Ledger, reason: RejectReason, clock: WallClockTracker, now_ms: int
) -> str:
    """Return an explanation for the client if its deadline was refused while this node's clock
    differs from block time, or an empty string.
    """
    if reason not in (RejectReason.PAST_DEADLINE, RejectReason.TOO_FAR_DEADLINE):
        return ""
    clock.update_skew(now_ms, ledger.time_ms)
    return describe_clock_skew(clock.off_ms, ledger.time_ms, ledger.genesis.parameters) or ""


def lookup_payer_bank(ledger: Ledger, body: CheckedBody) -> int:
    """Return the payer's bank, or `UNKNOWN_BANK` if the account does not exist or its keys did not
    sign the transaction.
    """
    transaction = body.transaction
    account = ledger.account(transaction.account)
    is_authorized = account is not None and (
        meets_threshold(account, transaction.witnesses)
        or _is_within_signing_limits(ledger, account, transaction, None)
    )
    return account.participant if account and is_authorized else UNKNOWN_BANK


def create_mempool(ledger: Ledger, node_id: NodeId) -> Mempool:
    """Create an empty mempool for this node that looks up each transaction's bank in `ledger`."""
    return Mempool(
        node_id,
        partial(lookup_payer_bank, ledger),
        allowed_transaction_types(decode_level(ledger.state.record(LEVEL_KEY))),
    )


def reassign_banks(pool: Mempool, ledger: Ledger, final_layer: Layer) -> None:
    """Recompute which bank a pending payment belongs to, if the newly final block opened the
    payer's account or changed its keys or signing limits.
    """
    if final_layer.changes.rekeyed:
        for pending in pool.list_for_accounts(set(final_layer.changes.rekeyed)):
            pool.reassign_bank(pending, lookup_payer_bank(ledger, pending.body))
