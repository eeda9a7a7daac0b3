"""Prices transactions, and limits the work and the size of a block.

The declared cost (`work_of`) depends only on a transaction's bytes. It selects transactions for a
block, and a block that exceeds `block_work_max` is invalid. From level 7, execution is also metered
(`tallystick.contracts.work_meter`), and no transaction starts once the block's budget is spent.

No unit pays for more than `BYTES_PER_UNIT_MAX` bytes, so the budget also limits a block's size.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, cast

from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.state import EndingInstruction, PendingResolution, WorkingSet
from tallystick.network.proofs.receipts import Cause
from tallystick.network.wire import bounds
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import (
    Instruction,
    Payment,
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
    cost = EXTRA_COSTS[type(transaction)]
    return cost if isinstance(cost, int) else cost(transaction)


def _validator_cost(joining: int, checkpoint_keys: Sequence[object]) -> int:
    return WORK_VOTE_KEYS * joining + (WORK_CHECKPOINT_KEY if checkpoint_keys else 0)


def _change_cost(change: kinds.Change | kinds.ChangePolicy) -> int:
    record_count = len(change.tiers) + len(change.assets) + len(change.roles)
    return WORK_RECORD * record_count + (WORK_LIMITS if change.limits else 0)


EXTRA_COSTS: Final[dict[type[Transaction], int | Callable[[Any], int]]] = {
    **dict.fromkeys((Transfer, Payment, kinds.Issue, kinds.Redeem, kinds.Attest), 0),
    **dict.fromkeys(
        (kinds.ChangeAsset, kinds.Decide, kinds.LiftEpochLimit, kinds.Restrict, kinds.Seize),
        WORK_PAYMENT_ENDS,
    ),
    **dict.fromkeys(
        (kinds.Resolve, kinds.ManageQueue, kinds.ExtendDay, kinds.ReplaceSeed),
        2 * WORK_PAYMENT_ENDS,
    ),
    kinds.OpenAccount: lambda tx: len(tx.keys),
    kinds.ReplaceKeys: lambda tx: len(tx.keys),
    kinds.ChangeMembers: lambda tx: _validator_cost(len(tx.joining), tx.checkpoint_keys),
    kinds.ActivateSpare: lambda tx: _validator_cost(1, tx.checkpoint_keys),
    kinds.RaiseLevel: lambda tx: WORK_VOTE_KEYS * len(tx.ready),
    kinds.Change: _change_cost,
    kinds.ChangePolicy: lambda tx: _change_cost(tx) + WORK_LEG * len(tx.limit_sets),
    kinds.LinkCustomer: lambda tx: WORK_LEG * len(tx.holders),
    # The sender also pays for the end of a pending instruction, which any account can cause.
    Instruction: lambda tx: 2 * WORK_PAYMENT_ENDS + WORK_LEG * len(tx.legs),
    kinds.SetCalendar: lambda tx: 2 * WORK_PAYMENT_ENDS + WORK_RECORD * len(tx.days),
    kinds.SetSigningLimits: lambda tx: WORK_RECORD * (1 + len(tx.limits)),
    kinds.SetLimitSigners: lambda tx: WORK_RECORD + len(tx.keys),
    kinds.UnlinkCustomer: 2 * WORK_PAYMENT_ENDS,
    kinds.ChangeBank: lambda tx: 2 * WORK_PAYMENT_ENDS + len(tx.keys),
    kinds.Appoint: lambda tx: WORK_RECORD * (len(tx.deciders) + len(tx.two_above)),
}
"""What each type costs beyond its signatures and two records, in units of `WORK_KEY`."""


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
