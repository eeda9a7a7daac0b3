"""Serves ranges of final blocks, with their transactions, to indexers such as the books service
(`services.books`).

A range contains everything needed to verify it and to build receipts from it. It ends with a block
that has its own certificate. The earlier blocks are proven against that block's history tree, whose
peaks are included. `services.books.sync.block_verifier` verifies a range.
"""

from typing import Final

import msgspec
from msgspec import Raw, Struct

from tallystick.network.proofs.incoming_findings import INCOMING_BATCH
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.blocks import NO_CHANGE, Header, Result
from tallystick.network.wire.errors import Refused, present
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger

RUN_BYTES: Final = 1024 * 1024
"""A range ends once it reaches this size, which takes the node a few milliseconds to serve."""
RUN_BLOCKS: Final = 64
"""A range also ends after this many blocks. An empty block, as on an idle network, costs about as
much as ten payments.
"""


class _Stored(Struct, array_like=True, frozen=True):
    """A `BlockRecord` in any format, with its transactions and outcomes left undecoded."""

    header: Header
    result: Result
    certificate: Certificate
    bodies: Raw
    outcomes: Raw
    findings: Raw = Raw(b"\x90")
    ended: Raw = Raw(b"\x90")
    incoming: bytes = b""


_stored = msgspec.msgpack.Decoder(_Stored).decode
_encode = msgspec.msgpack.Encoder().encode


def run_from(ledger: Ledger, first: int) -> bytes:
    """Return a range of final blocks from the given height, encoded together with the data needed
    to verify them.

    The result is an encoded `GivenRun`. Raises `Refused(BELOW_SNAPSHOT)` if this node no longer has
    the blocks' transactions.
    """
    if first < ledger.blocks.whole_from:
        raise Refused(
            RejectReason.BELOW_SNAPSHOT,
            f"This node has complete blocks only from height {ledger.blocks.whole_from} "
            "onward. Try another node.",
            whole_from=ledger.blocks.whole_from,
        )
    if first > ledger.height:
        return _encode((ledger.height, None))
    blocks: list[tuple[Header, Result, Raw, Raw, Raw]] = []
    size = 0
    while True:
        height = first + len(blocks)
        row = ledger.rows.get(schema.at_height(schema.BLOCK, height))
        found = _stored(present(row, "a final block is missing from the database", height=height))
        blocks.append((found.header, found.result, found.bodies, found.outcomes, found.findings))
        size += len(found.bodies) + len(found.outcomes) + len(found.findings)
        closes = found.result.next_epoch != NO_CHANGE
        full = size >= RUN_BYTES or len(blocks) >= RUN_BLOCKS or height == ledger.height
        if (full or closes) and found.certificate.height == height:
            break
    peaks = ledger.blocks.history.peaks(first) if len(blocks) > 1 else b""
    opens = ledger.step_to(found.header.epoch + 1).members if closes else None
    return _encode((ledger.height, (1, blocks, found.certificate, peaks, opens)))


def incoming_batches_from(ledger: Ledger, height: int, after: int) -> bytes:
    """Return an encoded list of encoded `IncomingBatch` values: that of block `height`, and its
    predecessors above block `after`.

    The list ends early at the size of a block range, or at a batch that this node lacks. Raises
    `Refused(NOT_FOUND)` if it lacks the first one.
    """
    batches: list[bytes] = []
    size = 0
    while after < height <= ledger.height and size < RUN_BYTES and len(batches) < RUN_BLOCKS:
        row = ledger.rows.get(schema.at_height(schema.BLOCK, height))
        if row is None or not (batch := _stored(row).incoming):
            break
        batches.append(batch)
        size += len(row)
        height = INCOMING_BATCH.decode_own(batch).previous_height
    if not batches:
        raise Refused(
            RejectReason.NOT_FOUND,
            f"This node stores no findings on incoming payments for block {height}.",
        )
    return _encode(batches)
