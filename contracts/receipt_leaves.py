"""Encodes a block's transaction outcomes as the leaves of its receipts tree, in block order.

A version 1 leaf contains the AML findings. A version 2 leaf contains only a commitment, and the
findings are stored separately (see `tallystick.network.proofs.aml_findings`). The protocol level
(`tallystick.contracts.protocol_levels`) selects the version. The outcomes are computed in
`tallystick.contracts.state_machine`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias

from tallystick.common.errors import fail_invariant
from tallystick.common.time_units import DAY_S
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, BlockInput, ResolvedPayment
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit, blinds_for, commitments_to
from tallystick.network.proofs.receipts import INTERIM_STATUSES, OUTCOME, Cause, Outcome2, Status
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transfer,
)
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, body_id

_CAUSE: Final = int(Cause.TRANSACTION)
_SETTLED: Final = int(Status.SETTLED)
_MINOR: Final = int(Unit.MINOR)
_ONE_PAYMENT: Final = _MINOR, 0
_MEASURES: Final = {R04: (_MINOR, DAY_S), R28: (int(Unit.BASIS_POINTS), 0)}
"""The unit and look-back period in seconds of each rule.

Rules that are not listed measure a single payment in minor units.
"""


class Leaves(NamedTuple):
    """A block's encoded outcomes and AML findings."""

    outcomes: list[bytes]
    """One encoded `Outcome` or `Outcome2` per transaction."""
    findings: Sequence[bytes]
    """One encoded `ShownFindings` per transaction, empty if no rule ran. Unused in version 1."""


Accounts: TypeAlias = Mapping[bytes, Account | None]


def _encode_leaves_v1(
    block: BlockInput, decisions: Sequence[Decision], _accounts: Accounts
) -> Leaves:
    """Encode a block's transaction outcomes as Merkle leaves in format version 1, in which every
    outcome is final.
    """
    lane = block.lane
    height = block.height
    encode = OUTCOME.encode
    kind_numbers = NUMBER_BY_KIND
    # A tuple in `Outcome` field order encodes to the same bytes and is twice as fast to build.
    outcomes = [
        encode(
            (
                1,  # version
                lane,
                height,
                index,
                _CAUSE,
                tx.body_id,
                tx.digest,
                kind_numbers[type(tx.transaction)],
                tx.transaction.account,
                tx.transaction.id,
                decision.status,
                True,  # final
                decision.reason,
                decision.findings,
                decision.opened,
            )
        )
        for index, (tx, decision) in enumerate(zip(block.transactions, decisions, strict=True))
    ]
    return Leaves(outcomes, ())


def _encode_leaves_v2(
    block: BlockInput, decisions: Sequence[Decision], accounts: Accounts
) -> Leaves:
    """Encode a block's transaction outcomes as Merkle leaves in format version 2, which marks the
    outcome of a payment held for review as provisional.
    """
    lane = block.lane
    height = block.height
    encode = OUTCOME.encode
    kind_numbers = NUMBER_BY_KIND
    findings = _encode_findings(block, decisions, accounts)
    commitments = commitments_to(findings)
    outcomes = []
    for index, (checked_tx, decision) in enumerate(zip(block.transactions, decisions, strict=True)):
        transaction = checked_tx.transaction
        moved_amounts: tuple[int, ...] = ()
        if decision.status == _SETTLED and isinstance(transaction, _MONEY_MOVING_TYPES):
            moved_amounts = (transaction.amount_minor,)
        elif decision.status == _SETTLED and isinstance(transaction, Instruction):
            moved_amounts = transaction.sender_leg_amounts
        # A tuple in `Outcome2` field order encodes to the same bytes and is faster to build.
        fields = (
            2,  # version
            lane,
            height,
            index,
            _CAUSE,
            checked_tx.body_id,
            checked_tx.digest,
            kind_numbers[type(transaction)],
            transaction.account,
            transaction.id,
            decision.status,
            decision.status < _FIRST_INTERIM_STATUS,  # final
            decision.reason,
            (),  # findings, which only the commitment below represents
            decision.opened,
            moved_amounts,
            commitments[index] if findings[index] else b"",
        )
        outcomes.append(encode(fields))
    return Leaves(outcomes, findings)


_MONEY_MOVING_TYPES: Final = (Transfer, Issue, Payment, Seize, Redeem)
_FIRST_INTERIM_STATUS: Final = int(min(INTERIM_STATUSES))


def encode_resolved_leaves(block: BlockInput, payments: Sequence[ResolvedPayment]) -> list[bytes]:
    """Encode the outcomes of the held payments that this block resolved.

    These leaves follow the leaves of the block's own transactions.
    """
    first_index = len(block.transactions)
    return [
        OUTCOME.encode(
            Outcome2(
                version=2,
                lane=block.lane,
                height=block.height,
                index=index,
                cause=payment.cause,
                body_id=body_id(payment.raw),
                digest=payment.digest,
                kind=NUMBER_BY_KIND[type(payment.transaction)],
                account=payment.transaction.account,
                id=payment.transaction.id,
                status=payment.status,
                final=True,
                reason=payment.reason,
                moved_minor=payment.moved,
            )
        )
        for index, payment in enumerate(payments, start=first_index)
    ]


def _encode_findings(
    block: BlockInput, decisions: Sequence[Decision], accounts: Accounts
) -> list[bytes]:
    """Encode each transaction's AML check results with a secret salt, so that they cannot be
    guessed from their hash. The result is empty for a transaction that no AML rule checked.
    """
    seeds = []
    for checked_tx, decision in zip(block.transactions, decisions, strict=True):
        if not decision.findings:
            seeds.append(b"")
        elif (sender := accounts[checked_tx.transaction.account]) is not None:
            seeds.append(sender.seed + checked_tx.digest)
        else:
            fail_invariant("a transaction has AML findings, but its account does not exist")

    encode = SHOWN_FINDINGS.encode
    encoded_findings = []
    for salt, decision in zip(blinds_for(seeds), decisions, strict=True):
        if not decision.findings:
            encoded_findings.append(b"")
            continue
        rows: list[object] = []
        for finding in decision.findings:
            unit, period_s = _MEASURES.get(finding.rule, _ONE_PAYMENT)
            row = (
                finding.rule,
                finding.version,
                finding.outcome,
                unit,
                period_s,
                finding.observed_minor,
                finding.threshold_minor,
                finding.headroom_minor,
            )
            rows.append(row)
        rows += decision.row_findings
        encoded_findings.append(encode((1, salt, rows)))
    return encoded_findings


LEAF_ENCODERS: Final[dict[int, Callable[[BlockInput, Sequence[Decision], Accounts], Leaves]]] = {
    1: _encode_leaves_v1,
    2: _encode_leaves_v2,
}
"""The leaf encoder for each version (`Level.leaf`). It receives the accounts that the block
read.
"""
