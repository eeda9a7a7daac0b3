"""Checks a transaction against the certified state before it is ordered: whether it is a duplicate,
whether it would be rejected, and which bank it belongs to.

Leaders select transactions round-robin across banks, and the other validators check that they do
(`node.core.proposals.censorship_detection`), so all validators must attribute a payment to the same
bank. They do, except briefly when one has seen a final block and another has not. The contracts
check everything again at execution.
"""

from functools import partial
from typing import Final

from tallystick.contracts import deadline_error
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.deadlines import orderable_from
from tallystick.contracts.protocol_levels import LEVEL_KEY, LEVELS, level_in
from tallystick.contracts.state_machine import kinds_of
from tallystick.network.wire.ids import NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction
from tallystick.node.core.block_time import TimeOfDay, clock_alarm
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, Mempool

_ALWAYS: Final = kinds_of(LEVELS[1])
"""Transaction types that every protocol level supports."""


def is_foreign(ledger: Ledger, account: bytes, participant: ParticipantId | None) -> bool:
    """Return whether the account belongs to a bank other than the client's. If `participant` is
    None, the client may act for any bank.
    """
    found = None if participant is None else ledger.account(account)
    return found is not None and found.participant != participant


def known_outcome(ledger: Ledger, body: CheckedBody) -> Answer | None:
    """Return the location of the receipt if the transaction has already been ordered, or None. A
    transaction is never ordered twice.
    """
    took_id = ledger.state.ids.taken_by(body.key) == body.digest
    # An instruction can end after the block that ordered it, and its id's row, were pruned.
    if took_id or type(body.transaction) is Instruction:
        ended = ledger.state.place_ended(body.digest)
        if ended is not None:
            return Answer("final", body.body_id, height=ended[0], index=ended[1])
        place = ledger.state.place_of(body.key) if took_id else None
        if place is not None:
            return Answer("final", body.body_id, height=place[1], index=place[2])
    if ledger.state.was_rejected_without_id(body.body_id):
        rejected_at = ledger.state.place_rejected_without_id(body.body_id)
        if rejected_at is not None:
            return Answer("final", body.body_id, height=rejected_at[0], index=rejected_at[1])
    return None


def refusal(
    ledger: Ledger, body: CheckedBody, clock: TimeOfDay, now_ms: int
) -> tuple[RejectReason | None, int]:
    """Return the reason why the transaction would be rejected now, or None, together with the
    payer's bank.
    """
    transaction = body.transaction
    late = _deadline_fault(ledger, transaction.valid_until_ms, clock, now_ms)
    if late is RejectReason.PAST_DEADLINE and ledger.may_have_forgotten(transaction.valid_until_ms):
        late = RejectReason.BELOW_SNAPSHOT  # PAST_DEADLINE would imply it was never ordered
    if late is not None:
        return late, UNKNOWN_BANK
    account = ledger.account(transaction.account)
    if account is None:
        return RejectReason.UNKNOWN_ACCOUNT, UNKNOWN_BANK
    if not meets_threshold(account, transaction.witnesses):
        return RejectReason.WRONG_KEYS, UNKNOWN_BANK
    if type(transaction) not in _ALWAYS:
        # Block time lags behind the client's clock, so a transaction that is too early for the next
        # block may be valid in a later one.
        validity_ms = ledger.genesis.parameters.max_validity_ms
        first_ms = orderable_from(transaction.valid_until_ms, validity_ms)
        time_ms = max(first_ms, clock.block_time_at(now_ms, ledger.time_ms))
        return ledger.block_fault(ledger.link, time_ms, [body]), account.participant
    return None, account.participant


def _deadline_fault(
    ledger: Ledger, valid_until_ms: int, clock: TimeOfDay, now_ms: int
) -> RejectReason | None:
    """Return the reason why a deadline is unacceptable, or None.

    PAST_DEADLINE is decided by the estimated time of the next block, and TOO_FAR_DEADLINE by the
    later of block time and our clock.
    """
    time_ms, validity_ms = ledger.time_ms, ledger.genesis.parameters.max_validity_ms
    block_ms = clock.block_time_at(now_ms, time_ms)
    if deadline_error(valid_until_ms, block_ms, validity_ms) is RejectReason.PAST_DEADLINE:
        return RejectReason.PAST_DEADLINE
    # Just after startup, the latest block may be old. A transaction that is too far ahead of that
    # block's time stays pending until it can be ordered.
    far = deadline_error(valid_until_ms, max(time_ms, clock.at(now_ms)), validity_ms)
    return far if far is RejectReason.TOO_FAR_DEADLINE else None


def explain_clock_skew(ledger: Ledger, reason: RejectReason, clock: TimeOfDay, now_ms: int) -> str:
    """Return an explanation for the client if its deadline was refused while this node's clock
    differs from block time, or an empty string.
    """
    if reason not in (RejectReason.PAST_DEADLINE, RejectReason.TOO_FAR_DEADLINE):
        return ""
    clock.look(now_ms, ledger.time_ms)
    return clock_alarm(clock.off_ms, ledger.time_ms, ledger.genesis.parameters) or ""


def bank_of(ledger: Ledger, body: CheckedBody) -> int:
    """Return the payer's bank, or `UNKNOWN_BANK` if the account does not exist or its keys did not
    sign the transaction.
    """
    account = ledger.account(body.transaction.account)
    mine = account is not None and meets_threshold(account, body.transaction.witnesses)
    return account.participant if account and mine else UNKNOWN_BANK


def pool_of(ledger: Ledger, me: NodeId) -> Mempool:
    """Create an empty mempool for this node that looks up each transaction's bank in `ledger`."""
    return Mempool(me, partial(bank_of, ledger), kinds_of(level_in(ledger.state.record(LEVEL_KEY))))


def reassign_banks(pool: Mempool, ledger: Ledger, final: Layer) -> None:
    """Recompute which bank a pending payment belongs to, if the newly final block opened the
    payer's account or changed its keys.
    """
    if final.changes.rekeyed:
        for waiting in pool.of_accounts(set(final.changes.rekeyed)):
            pool.file(waiting, bank_of(ledger, waiting.body))
