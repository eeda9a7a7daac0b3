"""Fast decoding of the transactions and outcomes in certified blocks.

The bytes were validated when they were ordered and verified against the block's roots, so bounds
checks are skipped here for speed.
"""

from typing import Final, TypeAlias

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, Unit
from tallystick.network.wire.transactions import Decide, Issue, Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import NUMBER_OF, decode_canonical
from tallystick.services.books.certified_block import Block

TRANSFER: Final = NUMBER_OF[Transfer]
ISSUE: Final = NUMBER_OF[Issue]
PAYMENT: Final = NUMBER_OF[Payment]
DECIDE: Final = NUMBER_OF[Decide]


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
    return tuple(
        [
            RawFinding(
                each.rule, each.version, each.outcome, each.observed, each.threshold, each.headroom
            )
            for each in SHOWN_FINDINGS.decode_own(shown).findings
            if each.unit in (Unit.MINOR, Unit.BASIS_POINTS)
        ]
    )


_paid = msgspec.msgpack.Decoder(RawTransfer).decode
_ended = msgspec.msgpack.Decoder(RawOutcome).decode


def pairs_of(block: Block) -> list[Pair]:
    """Return each transaction in a block paired with its outcome, including the AML findings."""
    outcomes = [_ended(leaf) for leaf in block.outcomes[: len(block.bodies)]]
    if block.findings:
        outcomes = [
            replace(ended, findings=_found(shown)) if shown else ended
            for ended, shown in zip(outcomes, block.findings, strict=True)
        ]
    return [
        (_paid(raw) if ended.kind == TRANSFER else decode_canonical(raw), ended)
        for raw, ended in zip(block.bodies, outcomes, strict=True)
    ]


def deferred_outcomes_of(block: Block) -> list[RawOutcome]:
    """Return the outcomes of earlier held payments that ended in this block."""
    return [_ended(leaf) for leaf in block.outcomes[len(block.bodies) :]]
