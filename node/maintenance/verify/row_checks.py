"""Verification depth 1: validates each database row on its own.

Keys must be well-formed, values must be canonically encoded, and no height may be missing. Every
read verifies LevelDB's checksums. A failed checksum hides all rows in that file block, so the
finding identifies the last readable row before it. `chain_checks` checks rows against each other.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import msgspec

from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.consensus.pbft.state import RECORD as PBFT_RECORD
from tallystick.consensus.raft.state import RECORD as RAFT_RECORD
from tallystick.contracts.protocol_levels import LEVEL, LEVEL_KEY
from tallystick.contracts.state import (
    ASSET,
    MEMBERS_KEY,
    MEMBERSHIP,
    PARTICIPANT,
    Account,
)
from tallystick.network.proofs.business_calendar import CALENDAR, CALENDAR_RECORD
from tallystick.network.proofs.checkpoints import KEPT
from tallystick.network.proofs.control_records import (
    BANK_LIMITS,
    CONTROLS,
    CONTROLS_RECORD,
    CUSTOMER,
    NETWORK_LIMITS,
    POLICY_RECORD,
)
from tallystick.network.proofs.equivocation import EVIDENCE
from tallystick.network.proofs.expiry_windows import (
    ENTRY_BYTES,
    WINDOWS_KEY,
    WINDOWS_MARK,
    window_record,
)
from tallystick.network.proofs.pending_records import (
    APPROVAL_SEEDS,
    APPROVAL_SEEDS_RECORD,
    DEAL,
    DEAL_RECORD,
    PENDING,
    PENDING_RECORD,
)
from tallystick.network.proofs.queue_records import NETTING, QUEUE, QUEUE_RECORD, netting_codec
from tallystick.network.proofs.receipts import EPOCH_STEP
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import EngineName
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import decode_row
from tallystick.node.core.ledger.block_data import describe
from tallystick.node.core.ledger.pruning_boundary import HORIZON
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.checkpoints import SHARE
from tallystick.node.maintenance.verify.checked_reads import Damaged, Fault, block_record, final_of
from tallystick.node.maintenance.verify.findings import Depth, Findings, Progress

_PROGRESS_ROWS = 20_000
"""Rows between progress reports, about 0.1 s of work."""

_encode = msgspec.msgpack.Encoder().encode
_BODIES = msgspec.msgpack.Decoder(list[bytes])
_RECORD_CODECS = (
    (b"asset/", ASSET),
    (b"participant/", PARTICIPANT),
    (CONTROLS, CONTROLS_RECORD),
    (CUSTOMER, CONTROLS_RECORD),
    (NETWORK_LIMITS, POLICY_RECORD),
    (BANK_LIMITS, POLICY_RECORD),
    (PENDING, PENDING_RECORD),
    (APPROVAL_SEEDS, APPROVAL_SEEDS_RECORD),
    (DEAL, DEAL_RECORD),
    (QUEUE, QUEUE_RECORD),
    (CALENDAR, CALENDAR_RECORD),
)


# Single rows


def _meta(key: bytes, value: bytes, engine: EngineName) -> Fault:
    match key:
        case schema.FINAL:
            final_of(value)
        case schema.ENGINE:
            (PBFT_RECORD if engine == "pbft" else RAFT_RECORD).decode(value)
        case schema.GUARD:
            GUARD_RECORD.decode(value)
        case schema.CHECKPOINT_SAID:
            SHARE.decode(value)
        case schema.CHECKPOINT_NEWEST | schema.WHOLE_FROM:
            return None if len(value) == 8 else "is not a valid height"
        case schema.HORIZON:
            HORIZON.decode(value)
        case schema.WINDOWS_FROM:
            return None if len(value) == 16 else "is not a valid expiry window position"
        case _:
            return "is not a row type known to this release"
    return None


def _account(key: bytes, value: bytes, engine: EngineName) -> Fault:
    row = decode_row(value)
    if len(key) != 21 or len(row.seed) != 16 or row.height < 0 or _encode(row) != value:
        return "is not a well-formed account row"
    if Account.decode(row.value, row.seed).encode() != row.value:
        return "is not canonically encoded"
    return None


def _record(key: bytes, value: bytes, engine: EngineName) -> Fault:
    name = key[1:]
    if name == MEMBERS_KEY:
        MEMBERSHIP.decode(value)
    if name == LEVEL_KEY:
        LEVEL.decode(value)
    if name == WINDOWS_KEY:
        WINDOWS_MARK.decode(value)
    if name.startswith(b"window/"):
        window_record(value)
    if name.startswith(NETTING):
        netting_codec(value).decode(value)
    for prefix, codec in _RECORD_CODECS:
        if name.startswith(prefix):
            codec.decode(value)
    return None


def _taken(key: bytes, value: bytes, engine: EngineName) -> Fault:
    return None if (len(key), len(value)) == (53, 52) else "has the wrong length for its table"


def _place(key: bytes, value: bytes, engine: EngineName) -> Fault:
    return None if (len(key), len(value)) == (33, 20) else "has the wrong length for its table"


def _carried(key: bytes, value: bytes, engine: EngineName) -> Fault:
    raw = PENDING_RECORD.decode(value).instruction
    if len(key) != 53:
        return "has the wrong length for its table"
    payment = decode(raw) if raw else None
    is_own = payment is None or payment.account + payment.id == key[1:]
    return None if is_own else "contains a payment of another account or id"


def _consumed(key: bytes, value: bytes, engine: EngineName) -> Fault:
    whole = len(key) == 17 and value and len(value) % ENTRY_BYTES == 0
    return None if whole else "has the wrong length for its table"


def _block(key: bytes, value: bytes, engine: EngineName) -> Fault:
    if len(key) != 9:
        return "has a key that is not a height"
    height = block_record(value).header.height
    return None if height == schema.height_in(key) else f"contains block {height} instead"


def _link(key: bytes, value: bytes, engine: EngineName) -> Fault:
    return None if (len(key), len(value)) == (9, 32) else "has the wrong length for its table"


def _epoch(key: bytes, value: bytes, engine: EngineName) -> Fault:
    if len(key) != 9:
        return "has a key that is not an epoch number"
    epoch = EPOCH_STEP.decode(value).members.epoch
    return (
        None
        if epoch == schema.height_in(key)
        else f"contains the validator set of epoch {epoch} instead"
    )


def _pending(key: bytes, value: bytes, engine: EngineName) -> Fault:
    block = describe(value)
    if block is None:
        return "is not a block"
    return None if block.link == key[1:] else "is stored under the wrong block hash"


def _batch(key: bytes, value: bytes, engine: EngineName) -> Fault:
    raws = _BODIES.decode(value)
    digest = batch_digest([body_id(raw) for raw in raws])
    return None if digest == key[1:] else "has transactions that do not match the digest in its key"


def _evidence(key: bytes, value: bytes, engine: EngineName) -> Fault:
    EVIDENCE.decode(value)
    return None if len(key) == 28 else "has a key that is not a consensus position"


def _checkpoint(key: bytes, value: bytes, engine: EngineName) -> Fault:
    if len(key) != 9:
        return "has a key that is not a height"
    height = KEPT.decode(value).checkpoint.statement.height
    return (
        None
        if height == schema.height_in(key)
        else f"contains the checkpoint for height {height} instead"
    )


_CHECKS: dict[bytes, Callable[[bytes, bytes, EngineName], Fault]] = {
    schema.FINAL[:1]: _meta,
    schema.ACCOUNT: _account,
    schema.RECORD: _record,
    schema.TAKEN: _taken,
    schema.REJECTED: _place,
    schema.ENDED: _place,
    schema.CARRIED: _carried,
    schema.CONSUMED: _consumed,
    schema.BLOCK: _block,
    schema.LINK: _link,
    schema.EPOCH: _epoch,
    schema.PENDING: _pending,
    schema.BATCH: _batch,
    schema.EVIDENCE: _evidence,
    schema.CHECKPOINT: _checkpoint,
}


def row_fault(key: bytes, value: bytes, engine: EngineName) -> Fault:
    """Validate a single row and return a description of the problem, or None if it is valid."""
    check = _CHECKS.get(key[:1])
    if check is None:
        return "belongs to a table unknown to this release"
    try:
        return check(key, value, engine)
    except Refused as refused:
        return f"cannot be decoded: {refused.detail}"
    except (Damaged, msgspec.DecodeError, UnicodeDecodeError) as error:
        return str(error)


# Whole tables


@dataclass(slots=True)
class Counts:
    """The number of rows read at verification depth 1, in total and per table."""

    rows: int = 0
    of: dict[bytes, int] = field(default_factory=dict)
    """Number of rows by table."""


def check_rows(
    store: Store, engine: EngineName, heights: range, findings: Findings, progress: Progress
) -> Counts:
    """Validate every database row, check that no block or block hash is missing, and return the row
    counts.

    `heights` is the expected range, from the first stored block to the last final one.
    """
    counts = Counts()
    for table in sorted({*_CHECKS, *_unknown_tables(store)}):
        last, seen = table, 0
        try:
            for key, value in store.scan(table):
                fault = row_fault(key, value, engine)
                if fault is not None:
                    findings.add(Depth.RECORDS, key, fault, height_of(key))
                last, seen = key, seen + 1
                if seen % _PROGRESS_ROWS == 0:
                    progress("records", counts.rows + seen, 0)
        except OperationalError as error:
            findings.add(
                Depth.RECORDS, last, f"cannot read the row after this one: {error}", height_of(last)
            )
        counts.of[table] = seen
        counts.rows += seen
    for table, more in ((schema.BLOCK, 0), (schema.LINK, 1)):  # the genesis hash is never pruned
        if counts.of[table] != len(heights) + more:
            _check_complete(store, table, heights, findings)
    progress("records", counts.rows, counts.rows)
    return counts


def _unknown_tables(store: Store) -> Iterator[bytes]:
    """Yield key prefixes in the store that belong to no known table. Read errors are skipped,
    because the scan of a known table reports them.
    """
    for first in range(256):
        letter = bytes([first])
        if letter not in _CHECKS:
            try:
                if next(store.scan(letter), None) is not None:
                    yield letter
            except OperationalError:
                continue


def _check_complete(store: Store, table: bytes, heights: range, findings: Findings) -> None:
    """Report missing heights and rows outside the expected range. Rows are read individually,
    because a scan stops at the first damaged row.
    """
    for at in heights:
        key = schema.at_height(table, at)
        try:
            if store.get(key) is None:
                findings.add(Depth.RECORDS, key, "is missing", at)
        except OperationalError as error:
            findings.add(Depth.RECORDS, key, str(error), at)
    try:
        for key, _ in store.scan(table):
            at = schema.height_in(key)
            if at >= heights.stop:
                last = heights.stop - 1
                findings.add(Depth.RECORDS, key, f"is above the last final block {last}", at)
            elif at and at < heights.start:
                findings.add(Depth.RECORDS, key, "is below the ledger's first block", at)
    except OperationalError:
        return  # reported by the full scan


def height_of(key: bytes) -> int | None:
    """Return the height in a block or block hash key, or None for other keys."""
    return (
        schema.height_in(key) if key[:1] in (schema.BLOCK, schema.LINK) and len(key) == 9 else None
    )
