"""Prices transactions, and limits the work and the size of a block.

The declared cost (`work_of`) depends only on a transaction's bytes. It selects transactions for a
block, and a block that exceeds `block_work_max` is invalid. From level 7, execution is also metered
(`tallystick.contracts.work_meter`), and no transaction starts once the block's budget is spent.

No unit pays for more than `BYTES_PER_UNIT_MAX` bytes, so the budget also limits a block's size.
"""

from collections.abc import Sequence
from typing import Final, cast

from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.state import EndingInstruction, PendingResolution, WorkingSet
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire import bounds
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import (
    ActivateSpare,
    Appoint,
    Change,
    ChangeAsset,
    ChangeBank,
    ChangeMembers,
    ChangePolicy,
    Decide,
    ExtendDay,
    Instruction,
    LiftEpochLimit,
    LinkCustomer,
    ManageQueue,
    OpenAccount,
    Payment,
    RaiseLevel,
    ReplaceKeys,
    ReplaceSeed,
    Resolve,
    Restrict,
    Seize,
    SetCalendar,
    SetSigningLimits,
    Transaction,
    Transfer,
    all_parties,
)
from tallystick.network.wire.transactions.codec import decode_canonical, encode

WORK_SIGNATURE: Final = 10
"""The execution cost of verifying one signature (about 40 µs). One cost unit is about 4 µs."""
WORK_RECORD: Final = 2
"""The execution cost of reading, updating and hashing one state record."""
WORK_KEY: Final = 1
"""The execution cost of parsing one new public key."""

WORK_VOTE_KEYS: Final = 32
"""The cost of checking one vote key (about 130 µs), in units of `WORK_KEY`."""

WORK_CHECKPOINT_KEY: Final = 750
"""The cost of verifying a checkpoint key's proof of possession (about 3 ms), in `WORK_KEY` units.

A validator set change is charged once, however many keys it contains. Multiple keys are verified
only for the governor, and a charge per key would let any sender fill a block with one transaction.
"""

WORK_LIMITS: Final = 2_000
"""The cost of updating and reloading a record of 1,000 limits (about 8 ms), in `WORK_KEY` units."""

WORK_PAYMENT_ENDS: Final = 16
"""The cost of resolving a held payment (about 60 µs), in units of `WORK_KEY`.

This covers reading the payment, moving its funds and writing its outcome.
"""

WORK_LEG: Final = 8
"""The cost of one leg of an instruction, with its payee's controls, in units of `WORK_KEY`."""

WORK_TRANSACTION: Final = 2 * WORK_RECORD
"""The cost of any transaction without its signatures: that of two state records."""

TRANSACTION_BYTES_PER_UNIT: Final = 12
"""The bytes that one metered unit pays to decode, check and hash, except in a plain payment."""

WORK_HELD_CREDIT: Final = 3 * bounds.LIMIT_ROWS_MAX * 3
"""The metered cost of the payee's rules for a released `Payment`, which run after the last
transaction. It assumes that three full sets of rows each report a finding.
"""

BYTES_PER_UNIT_MAX: Final = 48
"""The most bytes of transactions, outcomes and findings that one metered unit adds to a block."""

PLAIN_PAYMENTS: Final = frozenset((Transfer, Payment))


def work_of(transaction: Transaction) -> int:
    """Return the execution cost of a transaction, which depends only on its bytes."""
    extra_cost = 0 if type(transaction) in PLAIN_PAYMENTS else _extra_cost_for_type(transaction)
    return _execution_cost(1, len(transaction.witnesses), extra_cost)


def total_transaction_cost(transactions: Sequence[Transaction]) -> int:
    """Return the total execution cost of `transactions`.

    This is faster than summing `work_of`, because most transactions are payments and add no keys.
    """
    signatures = sum([len(transaction.witnesses) for transaction in transactions])
    non_payments = [
        transaction for transaction in transactions if type(transaction) not in PLAIN_PAYMENTS
    ]
    extra_cost = sum(map(_extra_cost_for_type, non_payments))
    return _execution_cost(len(transactions), signatures, extra_cost)


def _execution_cost(transactions: int, signatures: int, keys: int) -> int:
    """Return the execution cost of a given number of transactions, signatures and new keys. Each
    transaction is charged for two state records.
    """
    return WORK_SIGNATURE * signatures + WORK_TRANSACTION * transactions + WORK_KEY * keys


def _extra_cost_for_type(transaction: Transaction) -> int:
    """Return the extra execution cost that depends on a transaction's type, such as for registering
    new keys. The unit is the cost of one key (`WORK_KEY`).
    """
    if isinstance(transaction, OpenAccount | ReplaceKeys):
        return len(transaction.keys)
    if isinstance(transaction, ChangeMembers | ActivateSpare):
        joining_count = len(transaction.joining) if isinstance(transaction, ChangeMembers) else 1
        checkpoint_cost = WORK_CHECKPOINT_KEY if transaction.checkpoint_keys else 0
        return WORK_VOTE_KEYS * joining_count + checkpoint_cost
    if isinstance(transaction, RaiseLevel):
        return WORK_VOTE_KEYS * len(transaction.ready)
    if isinstance(transaction, Change | ChangePolicy):
        record_count = len(transaction.tiers) + len(transaction.assets) + len(transaction.roles)
        set_count = len(transaction.limit_sets) if isinstance(transaction, ChangePolicy) else 0
        limits_cost = WORK_LIMITS if transaction.limits else 0
        return WORK_RECORD * record_count + limits_cost + WORK_LEG * set_count
    if isinstance(transaction, ChangeAsset | Decide | LiftEpochLimit | Restrict | Seize):
        return WORK_PAYMENT_ENDS
    if isinstance(transaction, LinkCustomer):
        return WORK_LEG * len(transaction.holders)
    if isinstance(transaction, Instruction):
        # The sender also pays for the end of a pending instruction, which any account can cause.
        return 2 * WORK_PAYMENT_ENDS + WORK_LEG * len(transaction.legs)
    if isinstance(transaction, Resolve | ManageQueue | ExtendDay | ReplaceSeed):
        return 2 * WORK_PAYMENT_ENDS
    if isinstance(transaction, SetCalendar):
        return 2 * WORK_PAYMENT_ENDS + WORK_RECORD * len(transaction.days)
    if isinstance(transaction, SetSigningLimits):
        return WORK_RECORD * (1 + len(transaction.limits))
    if isinstance(transaction, ChangeBank):
        return 2 * WORK_PAYMENT_ENDS + len(transaction.keys)
    if isinstance(transaction, Appoint):
        return WORK_RECORD * (len(transaction.deciders) + len(transaction.two_above))
    return 0


def transaction_budget(parameters: Parameters) -> int:
    """Return the metered work after which a block starts no further transaction."""
    return min(parameters.block_work_max, bounds.BLOCK_WORK_MAX)


def charge_transaction(working_set: WorkingSet, transaction: Transaction) -> None:
    """Charge for an executed transaction, beyond what it was charged while it ran.

    Its parties are charged even if it was rejected first, because nodes read them in advance.
    """
    for account_id in all_parties(transaction):
        working_set.accounts[account_id]
    work = work_of(transaction)
    if type(transaction) not in PLAIN_PAYMENTS:
        work += len(encode(transaction)) // TRANSACTION_BYTES_PER_UNIT
    working_set.meter.work += work
    charge_ended_payments(working_set)


def charge_ended_payments(working_set: WorkingSet) -> None:
    """Charge for the pending payments that have ended since the last call.

    Their funds move after the block's transactions, when it is too late to end the block. The
    records that this needs are therefore loaded, and so charged, now.
    """
    meter = working_set.meter
    for resolution in working_set.ended_payments[meter.endings_charged :]:
        raw_tx, legs = _get_payment_and_legs(resolution)
        meter.work += WORK_PAYMENT_ENDS + len(raw_tx) // BYTES_PER_UNIT_MAX + WORK_LEG * len(legs)
        if isinstance(resolution, PendingResolution) and resolution.cause == Cause.RELEASED:
            meter.work += WORK_HELD_CREDIT
        for leg in legs:
            working_set.controls.preload(leg.debtor)
            working_set.controls.preload(leg.creditor)
    meter.endings_charged = len(working_set.ended_payments)


def _get_payment_and_legs(
    ending: PendingResolution | EndingInstruction,
) -> tuple[bytes, list[Credit]]:
    """Return an ended payment's bytes, and the legs that it may move or return."""
    if isinstance(ending, EndingInstruction):
        raw, payment = ending.outcome.raw, ending.outcome.transaction
    else:
        raw = ending.record.payment
        payment = cast("Payment", decode_canonical(raw))
    legs = payment.legs if isinstance(payment, Instruction) else (payment,)
    return raw, [Credit(payment.account, leg.creditor, leg.asset, leg.amount_minor) for leg in legs]
