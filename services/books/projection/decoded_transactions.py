"""Fast decoding of the transactions and outcomes in certified blocks.

The bytes were validated when they were ordered and verified against the block's roots, so bounds
checks are skipped here for speed.
"""

from typing import Final, TypeAlias

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from tallystick.contracts.aml.measures import MEASURES, RESTRICTION_RULE, Source
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Payment,
    Redeem,
    Seize,
    Transaction,
    Transfer,
)
from tallystick.network.wire.transactions.codec import NUMBER_OF, decode_canonical
from tallystick.services.books.certified_block import Block

TRANSFER: Final = NUMBER_OF[Transfer]
ISSUE: Final = NUMBER_OF[Issue]
PAYMENT: Final = NUMBER_OF[Payment]
SEIZE: Final = NUMBER_OF[Seize]
INSTRUCTION: Final = NUMBER_OF[Instruction]
REDEEM: Final = NUMBER_OF[Redeem]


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


Pair: TypeAlias = tuple[RawTransfer | Transaction, RawOutcome]


def _found(shown: bytes) -> tuple[RawFinding, ...]:
    """Decode AML rule findings that are stored apart from their transaction's outcome. Return them
    in the same form as the findings embedded in a version 1 outcome.

    Percentages are in basis points.
    """
    found: list[RawFinding] = []
    for each in SHOWN_FINDINGS.decode_own(shown).findings:
        shared = each.rule, each.version, each.outcome, each.observed, each.threshold, each.headroom
        if each.rule >= _FIRST_ROW_RULE:
            found.append(RawRowFinding(*shared, each.unit, each.window_s))
        elif each.unit in (Unit.MINOR, Unit.BASIS_POINTS):
            found.append(RawFinding(*shared))
    return tuple(found)


def notable_findings(findings: tuple[RawFinding, ...]) -> bytes | None:
    """Encode a payment's AML findings for storage if any of them is notable, and otherwise return
    None.

    A finding is notable if the rule's result was not ALLOW, or if at least 80% of a limit was used.
    The 80% test does not apply to scores and other attested values.
    """
    for each in findings:
        is_near = 5 * each.observed_minor >= 4 * each.threshold_minor > 0
        if each.outcome or (is_near and each.rule not in _NOT_QUANTITIES):
            return _encode(findings)
    return None


_FIRST_ROW_RULE: Final = 100 * Source.NETWORK
_NOT_QUANTITIES: Final = frozenset(
    {R28, RESTRICTION_RULE}
    | {
        100 * source + each.number
        for source in Source
        for each in MEASURES.values()
        if each.attested
    }
)
_encode = msgspec.msgpack.Encoder().encode
_paid = msgspec.msgpack.Decoder(RawTransfer).decode
_ended = msgspec.msgpack.Decoder(RawOutcome).decode


def pairs_of(block: Block) -> list[Pair]:
    """Return the transactions at `block.ordered_indexes`, each with its outcome and findings."""
    indexes = block.ordered_indexes
    outcomes = [_ended(block.outcomes[index]) for index in indexes]
    if block.findings:
        outcomes = [
            replace(ended, findings=_found(shown)) if (shown := block.findings[index]) else ended
            for index, ended in zip(indexes, outcomes, strict=True)
        ]
    return [
        (_paid(raw) if ended.kind == TRANSFER else decode_canonical(raw), ended)
        for raw, ended in zip(map(block.bodies.__getitem__, indexes), outcomes, strict=True)
    ]


def deferred_outcomes_of(block: Block) -> list[RawOutcome]:
    """Return the outcomes of the pending payments that ended in this block."""
    return [_ended(block.outcomes[index]) for index in block.deferred_indexes]
