"""Builds and verifies block outlines, a compact form of a block for snapshot downloads. An outline
has the header, execution result and transaction outcomes, but omits most of the transactions.

A node that joins from a snapshot stores earlier blocks in this form. Given a trusted block hash, an
outline can be fully verified: the outcomes are the leaves of `receipts_root`, and they identify the
leaves of `tx_root` and the consumed ids. Only the transactions that consumed no id (idempotency
key) are included. Such a transaction cannot be ordered again until its deadline, which appears only
in the transaction itself.

`BlockRecord.bodies` has an empty entry for each omitted transaction. Outcomes with their own cause
resolve payments from earlier blocks and come last. `node.maintenance.join.snapshot_import` checks
that the block hash is certified.
"""

from collections.abc import Sequence

import msgspec

from tallystick.contracts.replay_protection import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.merkle import leaf_hash, merkle_root
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import OUTCOME, Cause, Outcome
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord, transaction_outcomes
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import BelowSnapshot, BlockOutline, Outlines, OutlinesRequest
from tallystick.node.core.ports import Pairs

RANGE_READ_BYTES_MAX = 256 * 1024
"""A range of outlines ends once this many bytes have been read for it, which takes the serving node
2 to 4 ms.
"""

BLOCK_BYTES = 700
"""Approximate size of a block's header, result and certificate."""

RANGE_BLOCKS_MAX = 64
"""A range also ends after this many blocks, as soon as the last one has its own certificate."""

LENGTH_PREFIX_BYTES = 3
"""Size of the length prefix of each transaction and outcome in a response."""

_encode = msgspec.msgpack.Encoder().encode
_OMITTED_BODY = b""


def has_all_transactions(record: BlockRecord) -> bool:
    """Return whether the stored block includes all of its transactions."""
    return all(record.bodies)


def get_body_ids(record: BlockRecord) -> list[bytes]:
    """Return the body ids of all of a block's transactions, including those that are not stored."""
    if has_all_transactions(record):
        return [body_id(raw) for raw in record.bodies]
    return [OUTCOME.decode(encoded).body_id for encoded in transaction_outcomes(record)]


def strip_block_transactions(record: BlockRecord) -> BlockRecord:
    """Return a copy of a stored block with its AML findings and most of its transactions removed.

    Only the transactions that did not use up an idempotency key are kept. The others become empty
    entries.
    """
    bodies = [
        raw if OUTCOME.decode(encoded).reason in ID_NOT_CONSUMED_REASONS else _OMITTED_BODY
        for raw, encoded in zip(record.bodies, transaction_outcomes(record), strict=True)
    ]
    parts = record.header, record.result, record.certificate
    return BlockRecord(*parts, tuple(bodies), record.outcomes)


# -- Serving ---------------------------------------------------------------------------------------


def build_outline(record: BlockRecord) -> BlockOutline:
    """Convert a stored block to its outline: the header, execution result and outcomes, without
    most of the transactions.

    This works whether or not all of the block's transactions are stored.
    """
    included_bodies = [
        raw
        for raw, encoded in zip(record.bodies, transaction_outcomes(record), strict=True)
        if OUTCOME.decode(encoded).reason in ID_NOT_CONSUMED_REASONS
    ]
    return BlockOutline(record.header, record.result, record.outcomes, tuple(included_bodies))


def estimate_outline_size(outline: BlockOutline) -> int:
    """Return an upper estimate of the bytes that a block outline (a block without most of its
    transactions) adds to a response.
    """
    outcomes, included_bodies = outline.outcomes, outline.alone
    prefix_bytes = LENGTH_PREFIX_BYTES * (len(outcomes) + len(included_bodies))
    return BLOCK_BYTES + prefix_bytes + sum(map(len, included_bodies)) + sum(map(len, outcomes))


def build_outlines_response(
    ledger: Ledger, request: OutlinesRequest, range_bytes_max: int
) -> tuple[Outlines | BelowSnapshot, int]:
    """Build the response to a peer's request for block outlines (blocks without most of their
    transactions). Return it with the number of bytes read from the database.

    The range ends at a block that has its own certificate, at `request.last`, or at the end of an
    epoch.
    """
    if request.height < ledger.first:
        return BelowSnapshot(request.height, ledger.first), 0
    blocks: list[BlockOutline] = []
    certificate: Certificate | None = None
    complete_count = bytes_read = response_size = 0
    next_members = None
    height = max(1, request.height)
    while height <= min(ledger.height, request.last) and len(blocks) < 2 * RANGE_BLOCKS_MAX:
        record = ledger.block(height)
        if record is None:
            break
        outline = build_outline(record)
        bytes_read += BLOCK_BYTES + sum(map(len, record.bodies)) + sum(map(len, record.outcomes))
        response_size += estimate_outline_size(outline)
        if response_size > range_bytes_max:
            break
        blocks.append(outline)
        has_own_certificate = record.certificate.height == height
        if has_own_certificate or height == request.last:
            complete_count = len(blocks)
            certificate = record.certificate if has_own_certificate else None
            if record.result.next_epoch != NO_CHANGE:
                next_members = ledger.get_epoch_step(record.header.epoch + 1).members
                break
            if len(blocks) >= RANGE_BLOCKS_MAX or bytes_read >= RANGE_READ_BYTES_MAX:
                break
        height += 1
    outlines = tuple(blocks[:complete_count])
    return Outlines(request.height, ledger.height, outlines, certificate, next_members), bytes_read


# -- Receiving -------------------------------------------------------------------------------------


def check_outline(outline: BlockOutline) -> list[Outcome]:
    """Verify that the transaction outcomes in a downloaded block outline match the Merkle roots in
    its header and execution result, and return them decoded.

    Raises `Refused` with a description of any mismatch.
    """
    header = outline.header
    result = outline.result
    height = header.height
    outcomes = [OUTCOME.decode(encoded) for encoded in outline.outcomes]
    if merkle_root([leaf_hash(encoded) for encoded in outline.outcomes]) != result.receipts_root:
        raise _bad_proof_error(
            f"the transaction outcomes of block {height} do not match its receipts root"
        )
    own_outcomes = [outcome for outcome in outcomes if outcome.cause == Cause.TRANSACTION]
    if merkle_root([outcome.body_id for outcome in own_outcomes]) != header.tx_root:
        raise _bad_proof_error(
            f"the transaction outcomes of block {height} do not match its transactions"
        )
    positions = [(outcome.height, outcome.index) for outcome in outcomes]
    if positions != [(height, index) for index in range(len(outcomes))]:
        raise _bad_proof_error(
            f"the transaction outcomes of block {height} have the wrong heights or indexes"
        )
    if own_outcomes != outcomes[: len(own_outcomes)]:
        raise _bad_proof_error(
            f"the peer sent the outcomes of block {height} out of order: the outcomes of the "
            "block's own transactions must come first, followed by those of payments "
            "submitted in earlier blocks"
        )
    expected_ids = [
        outcome.body_id for outcome in own_outcomes if outcome.reason in ID_NOT_CONSUMED_REASONS
    ]
    if [body_id(raw) for raw in outline.alone] != expected_ids:
        raise _bad_proof_error(
            f"the peer sent the wrong transactions with the summary of block {height}: a "
            "summary must include only the rejected transactions whose payment ids remain "
            "unused, and all of them"
        )
    return outcomes


def build_outline_rows(
    outline: BlockOutline, outcomes: Sequence[Outcome], certificate: Certificate
) -> Pairs:
    """Return the database rows for a block that was downloaded as an outline, without most of its
    transactions.

    These are the rows that `Ledger.apply` would write, except the block hash and epoch rows.
    Omitted transactions are stored as empty entries.
    """
    height = outline.header.height
    time_ms = outline.header.time_ms
    rows = Pairs()
    bodies: list[bytes] = []
    included_bodies = iter(outline.alone)
    for index, outcome in enumerate(outcomes):
        if outcome.cause != Cause.TRANSACTION:
            rows[schema.ENDED + outcome.digest] = schema.pack_position(height, index, time_ms)
            continue
        if outcome.reason in ID_NOT_CONSUMED_REASONS:
            raw = next(included_bodies)
            valid_until_ms = decode(raw).valid_until_ms
            position = schema.pack_position(height, index, valid_until_ms)
            rows[schema.REJECTED + outcome.body_id] = position
        else:
            raw = _OMITTED_BODY
            position = schema.pack_position(height, index, time_ms)
            rows[schema.TAKEN + outcome.account + outcome.id] = outcome.digest + position
        bodies.append(raw)
    record = BlockRecord(
        outline.header, outline.result, certificate, tuple(bodies), outline.outcomes
    )
    rows[schema.height_key(schema.BLOCK, height)] = _encode(record)
    return rows


def _bad_proof_error(detail: str) -> Refused:
    return Refused(RejectReason.BAD_PROOF, detail)
