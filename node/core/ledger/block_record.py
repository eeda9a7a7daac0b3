"""The database format of final blocks."""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import Header, Result


class BlockRecord(Struct, array_like=True, frozen=True):
    """A final block as stored in the database."""

    header: Header
    result: Result
    certificate: Certificate
    """Certifies this block or one of its descendants."""
    bodies: tuple[bytes, ...]
    outcomes: tuple[bytes, ...]
    """The outcomes of the block's transactions, in order, followed by those of earlier held
    payments that were resolved in this block.
    """


class BlockRecord2(BlockRecord, frozen=True):
    """A stored block that also includes the anti-money-laundering (AML) findings for each
    transaction.

    The transaction outcomes contain only commitments to the findings. This format is used at
    protocol level 2 and above if any AML rule ran.
    """

    findings: tuple[bytes, ...]
    """The encoded `ShownFindings` of each transaction, or empty bytes."""


_first: Final = msgspec.msgpack.Decoder(BlockRecord).decode
_second: Final = msgspec.msgpack.Decoder(BlockRecord2).decode
_SIX_FIELDS: Final = b"\x96"


class _Decoder:
    """Decodes a stored block in either format."""

    def decode(self, row: bytes) -> BlockRecord:
        """Decode a stored block. Raises msgspec's `DecodeError` if the row is invalid."""
        return _second(row) if row[:1] == _SIX_FIELDS else _first(row)


BLOCK_RECORD: Final = _Decoder()


def record_of(
    header: Header,
    result: Result,
    certificate: Certificate,
    bodies: tuple[bytes, ...],
    outcomes: Sequence[bytes],
    findings: Sequence[bytes],
) -> BlockRecord:
    """Build the database record of an executed block.

    A block without separately stored AML findings uses the format that earlier releases can also
    read.
    """
    parts = header, result, certificate, bodies, tuple(outcomes)
    return BlockRecord2(*parts, tuple(findings)) if any(findings) else BlockRecord(*parts)


def findings_on(record: BlockRecord, index: int) -> bytes:
    """Return the encoded AML findings of the transaction at `index`, or empty bytes if there are
    none.
    """
    kept = record.findings if isinstance(record, BlockRecord2) else ()
    return kept[index] if index < len(kept) else b""


def own_outcomes(record: BlockRecord) -> tuple[bytes, ...]:
    """Return the outcomes of the transactions in this block.

    A block can also record the outcomes of payments that earlier blocks held for review. Those are
    excluded.
    """
    return record.outcomes[: len(record.bodies)]
