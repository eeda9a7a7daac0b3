"""The database format of final blocks."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.transactions.codec import body_id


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


class BlockRecord3(BlockRecord2, frozen=True):
    """A stored block that also includes the payments that it ended. Their receipts therefore do not
    need the blocks that ordered them, which may have been pruned.

    This format is used from protocol level 4, and only if the block ended a payment.
    """

    ended: tuple[bytes, ...]
    """The encoded transaction of each outcome that follows the block's own."""


class BlockRecord4(BlockRecord3, frozen=True):
    """A stored block that also includes its findings on incoming payments, if it has any."""

    incoming: bytes
    """The encoded `IncomingBatch`."""


_decode_v1: Final = msgspec.msgpack.Decoder(BlockRecord).decode
_decode_v2: Final = msgspec.msgpack.Decoder(BlockRecord2).decode
_decode_v3: Final = msgspec.msgpack.Decoder(BlockRecord3).decode
_BY_FIELD_COUNT: Final[dict[bytes, Callable[[bytes], BlockRecord]]] = {
    b"\x96": _decode_v2,
    b"\x97": _decode_v3,
    b"\x98": msgspec.msgpack.Decoder(BlockRecord4).decode,
}


class _Decoder:
    """Decodes a stored block in any format."""

    def decode(self, row: bytes) -> BlockRecord:
        """Decode a stored block. Raises msgspec's `DecodeError` if the row is invalid."""
        return _BY_FIELD_COUNT.get(row[:1], _decode_v1)(row)


BLOCK_RECORD: Final = _Decoder()


def build_block_record(
    header: Header,
    result: Result,
    certificate: Certificate,
    bodies: tuple[bytes, ...],
    outcomes: Sequence[bytes],
    findings: Sequence[bytes],
) -> BlockRecord:
    """Build the database record of an executed block.

    A block without separately stored AML findings uses the shorter first format.
    """
    if any(findings):
        return BlockRecord2(header, result, certificate, bodies, tuple(outcomes), tuple(findings))
    return BlockRecord(header, result, certificate, bodies, tuple(outcomes))


def attach_ended_payments(record: BlockRecord, ended: Sequence[bytes]) -> BlockRecord:
    """Return a block's record with the encoded payments that the block ended."""
    findings = record.findings if isinstance(record, BlockRecord2) else ()
    parts = record.header, record.result, record.certificate, record.bodies, record.outcomes
    return attach_incoming_findings(
        BlockRecord3(*parts, findings, tuple(ended)), get_incoming_findings(record)
    )


def attach_incoming_findings(record: BlockRecord, incoming: bytes) -> BlockRecord:
    """Return a block's record with its encoded findings on incoming payments, if it has any."""
    if not incoming:
        return record
    findings = record.findings if isinstance(record, BlockRecord2) else ()
    parts = record.header, record.result, record.certificate, record.bodies, record.outcomes
    return BlockRecord4(*parts, findings, get_ended_payments(record), incoming)


def get_incoming_findings(record: BlockRecord) -> bytes:
    """Return a block's encoded findings on incoming payments, or empty bytes if none are stored."""
    return record.incoming if isinstance(record, BlockRecord4) else b""


def get_ended_payments(record: BlockRecord) -> tuple[bytes, ...]:
    """Return the encoded payments that a block ended, or nothing if they are not stored."""
    return record.ended if isinstance(record, BlockRecord3) else ()


def matches_ended_outcomes(ended: Sequence[bytes], record: BlockRecord) -> bool:
    """Return whether `ended` are exactly the payments that a block's later outcomes name.

    Raises `Refused` if one of these outcomes is malformed.
    """
    ended_outcomes = record.outcomes[len(record.bodies) :]
    return [body_id(raw) for raw in ended] == [
        OUTCOME.decode(outcome).body_id for outcome in ended_outcomes
    ]


def get_findings(record: BlockRecord, index: int) -> bytes:
    """Return the encoded AML findings of the transaction at `index`, or empty bytes if there are
    none.
    """
    findings = record.findings if isinstance(record, BlockRecord2) else ()
    return findings[index] if index < len(findings) else b""


def transaction_outcomes(record: BlockRecord) -> tuple[bytes, ...]:
    """Return the outcomes of the transactions in this block.

    A block can also record the outcomes of payments that earlier blocks held for review. Those are
    excluded.
    """
    return record.outcomes[: len(record.bodies)]
