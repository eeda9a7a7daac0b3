"""Fast decoding of the transactions and outcomes in certified blocks.

The bytes were validated when they were ordered and verified against the block's roots, so bounds
checks are skipped here for speed.
"""

from collections.abc import Sequence
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from tallystick.contracts.aml.measures import MEASURES, RESTRICTION_RULE, Source
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.proofs.payment_events import LegEffect, decode_legs
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND, decode_canonical
from tallystick.services.database.blocks.certified_block import Block

TRANSFER: Final = NUMBER_BY_KIND[Transfer]
ISSUE: Final = NUMBER_BY_KIND[Issue]
PAYMENT: Final = NUMBER_BY_KIND[Payment]
SEIZE: Final = NUMBER_BY_KIND[Seize]
INSTRUCTION: Final = NUMBER_BY_KIND[Instruction]
REDEEM: Final = NUMBER_BY_KIND[Redeem]


class RawTransfer(Struct, array_like=True, frozen=True, gc=False):
    """A `Transfer`, decoded without validation."""

    kind: int
    chain: int
    lane: int
    account: bytes
    id: bytes
    valid_until_ms: int
    payload_root: bytes
    creditor: bytes
    asset: str
    amount_minor: int
    settle_by_ms: int


class RawFinding(Struct, array_like=True, frozen=True, gc=False):
    """A `Finding`, decoded without validation."""

    rule: int
    version: int
    outcome: int
    observed_minor: int
    threshold_minor: int
    headroom_minor: int


class RawRowFinding(RawFinding, array_like=True, frozen=True, gc=False):
    """The finding of a limit row or restriction. Its numbers are in `unit`."""

    unit: int
    window_s: int


class RawOutcome(Struct, array_like=True, frozen=True, gc=False):
    """A transaction's `Outcome`, decoded without validation."""

    version: int
    lane: int
    height: int
    index: int
    cause: int
    body_id: bytes
    digest: bytes
    kind: int
    account: bytes
    id: bytes
    status: int
    final: bool
    reason: int
    findings: tuple[RawFinding, ...]
    opened: bytes


TransactionWithOutcome: TypeAlias = tuple[RawTransfer | Transaction, RawOutcome]


def _decode_findings(encoded: bytes) -> tuple[RawFinding, ...]:
    """Decode AML rule findings that are stored apart from their transaction's outcome. Return them
    in the same form as the findings embedded in a version 1 outcome.

    Percentages are in basis points.
    """
    findings: list[RawFinding] = []
    for finding in SHOWN_FINDINGS.decode_trusted(encoded).findings:
        common_fields = (
            finding.rule,
            finding.version,
            finding.outcome,
            finding.observed,
            finding.threshold,
            finding.headroom,
        )
        if finding.rule >= _FIRST_ROW_RULE:
            findings.append(RawRowFinding(*common_fields, finding.unit, finding.window_s))
        elif finding.unit in (Unit.MINOR, Unit.BASIS_POINTS):
            findings.append(RawFinding(*common_fields))
    return tuple(findings)


def encode_notable_findings(findings: tuple[RawFinding, ...]) -> bytes | None:
    """Encode a payment's AML findings for storage if any of them is notable, and otherwise return
    None.

    A finding is notable if the rule's result was not ALLOW, or if at least 80% of a limit was used.
    The 80% test does not apply to scores and other attested values.
    """
    for finding in findings:
        is_near = 5 * finding.observed_minor >= 4 * finding.threshold_minor > 0
        if finding.outcome or (is_near and finding.rule not in _NON_QUANTITY_RULES):
            return _encode(findings)
    return None


_FIRST_ROW_RULE: Final = 100 * Source.NETWORK
_NON_QUANTITY_RULES: Final = frozenset(
    {R28, RESTRICTION_RULE}
    | {
        100 * source + measure.number
        for source in Source
        for measure in MEASURES.values()
        if measure.attested
    }
)
_encode = msgspec.msgpack.Encoder().encode
_decode_transfer = msgspec.msgpack.Decoder(RawTransfer).decode
_decode_outcome = msgspec.msgpack.Decoder(RawOutcome).decode


def decode_with_outcomes(block: Block) -> list[TransactionWithOutcome]:
    """Return the transactions at `block.ordered_indexes`, each with its outcome and findings."""
    indexes = block.ordered_indexes
    outcomes = [_decode_outcome(block.outcomes[index]) for index in indexes]
    if block.findings:
        for offset, index in enumerate(indexes):
            if encoded_findings := block.findings[index]:
                findings = _decode_findings(encoded_findings)
                outcomes[offset] = replace(outcomes[offset], findings=findings)
    bodies = [block.bodies[index] for index in indexes]
    return [
        (_decode_transfer(body) if outcome.kind == TRANSFER else decode_canonical(body), outcome)
        for body, outcome in zip(bodies, outcomes, strict=True)
    ]


def decode_deferred_outcomes(block: Block) -> list[RawOutcome]:
    """Return the outcomes of the pending payments that ended in this block."""
    return [_decode_outcome(block.outcomes[index]) for index in block.deferred_indexes]


def select_row_legs(transaction: Any, status: int) -> Sequence[LegEffect]:
    """Return the legs that get a row, without their effects.

    A rejected seizure has none, because its row in the holder's history would tip off the holder.
    """
    if isinstance(transaction, RawTransfer):
        payer = AccountId(transaction.account)
        payee = AccountId(transaction.creditor)
        return (LegEffect(0, payer, payee, transaction.asset, transaction.amount_minor),)
    if isinstance(transaction, Seize) and status != Status.SETTLED:
        return ()
    return decode_legs(transaction)
