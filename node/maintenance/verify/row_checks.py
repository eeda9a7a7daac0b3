"""Verification depth 1: validates each database row on its own.

Keys must be well-formed, values must be canonically encoded, and no height may be missing. Every
read verifies LevelDB's checksums. A failed checksum hides all rows in that file block, so the
finding identifies the last readable row before it. `chain_checks` checks rows against each other.
"""

from collections.abc import Callable, Iterator

import msgspec

from tallystick.common.errors import OperationalError
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD
from tallystick.consensus.accountability.rollback_detection import PEER_STATEMENTS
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
from tallystick.network.proofs.bank_records import (
    BANKS,
    BANKS_KEY,
    DEPARTURE,
    DEPARTURE_PREFIX,
    RECOVERY,
    RECOVERY_PREFIX,
)
from tallystick.network.proofs.business_calendar import CALENDAR, CALENDAR_RECORD
from tallystick.network.proofs.checkpoints import STORED_CHECKPOINT
from tallystick.network.proofs.control_records import (
    BANK_LIMITS,
    BLOCKED_AMOUNT,
    BLOCKED_AMOUNT_RECORD,
    BLOCKED_TOTALS,
    BLOCKED_TOTALS_RECORD,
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
    decode_window_record,
)
from tallystick.network.proofs.pending_records import (
    APPROVAL_SEEDS,
    APPROVAL_SEEDS_RECORD,
    DEAL,
    DEAL_RECORD,
    PAUSE,
    PAUSE_RECORD,
    PENDING,
    PENDING_RECORD,
)
from tallystick.network.proofs.queue_records import NETTING, QUEUE, QUEUE_RECORD, netting_codec
from tallystick.network.proofs.receipts import EPOCH_STEP
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import EngineName
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import decode_row
from tallystick.node.core.ledger.block_data import BLOCK_DATA
from tallystick.node.core.ledger.pruning_boundary import HORIZON
from tallystick.node.core.ports import Store
from tallystick.node.core.sync.checkpoints import SHARE
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    RowError,
    decode_block_record,
    decode_final_row,
)
from tallystick.node.maintenance.verify.findings import Depth, Findings, Progress

_PROGRESS_ROWS = 20_000
"""Rows between progress reports, about 0.1 s of work."""

_RowCheck = Callable[[bytes, bytes, EngineName], RowError]
_WRONG_LENGTH = "has the wrong length for its table"
_BODIES = msgspec.msgpack.Decoder(list[bytes])
_RECORD_CODECS = (
    (b"asset/", ASSET),
    (b"participant/", PARTICIPANT),
    (BANKS_KEY, BANKS),
    (RECOVERY_PREFIX, RECOVERY),
    (DEPARTURE_PREFIX, DEPARTURE),
    (CONTROLS, CONTROLS_RECORD),
    (CUSTOMER, CONTROLS_RECORD),
    (BLOCKED_AMOUNT, BLOCKED_AMOUNT_RECORD),
    (BLOCKED_TOTALS, BLOCKED_TOTALS_RECORD),
    (NETWORK_LIMITS, POLICY_RECORD),
    (BANK_LIMITS, POLICY_RECORD),
    (PENDING, PENDING_RECORD),
    (APPROVAL_SEEDS, APPROVAL_SEEDS_RECORD),
    (PAUSE, PAUSE_RECORD),
    (DEAL, DEAL_RECORD),
    (QUEUE, QUEUE_RECORD),
    (CALENDAR, CALENDAR_RECORD),
)


# Single rows


def _check_meta_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    """Return what is wrong with a metadata row, or None. Decoding errors propagate."""
    match key:
        case schema.FINAL:
            decode_final_row(value)
        case schema.ENGINE if engine == "pbft":
            PBFT_RECORD.decode(value)
        case schema.ENGINE:
            RAFT_RECORD.decode(value)
        case schema.GUARD:
            GUARD_RECORD.decode(value)
        case schema.PEER_STATEMENTS:
            PEER_STATEMENTS.decode(value)
        case schema.CHECKPOINT_SHARE:
            SHARE.decode(value)
        case schema.CHECKPOINT_NEWEST | schema.COMPLETE_FROM:
            return None if len(value) == 8 else "is not a valid height"
        case schema.HORIZON:
            HORIZON.decode(value)
        case schema.WINDOWS_FROM:
            return None if len(value) == 16 else "is not a valid expiry window position"
        case _:
            return "is not a row type known to this release"
    return None


def _check_account_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    row = decode_row(value)
    if (
        len(key) != 21
        or len(row.seed) != 16
        or row.height < 0
        or msgspec.msgpack.encode(row) != value
    ):
        return "is not a well-formed account row"
    if Account.decode(row.value, row.seed).encode() != row.value:
        return "is not canonically encoded"
    return None


def _check_record_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    """Decode a state record with the codec for its key, which raises if it is malformed."""
    record_key = key[1:]
    if record_key == MEMBERS_KEY:
        MEMBERSHIP.decode(value)
    if record_key == LEVEL_KEY:
        LEVEL.decode(value)
    if record_key == WINDOWS_KEY:
        WINDOWS_MARK.decode(value)
    if record_key.startswith(b"window/"):
        decode_window_record(value)
    if record_key.startswith(NETTING):
        netting_codec(value).decode(value)
    for prefix, codec in _RECORD_CODECS:
        if record_key.startswith(prefix):
            codec.decode(value)
    return None


def _require_lengths(key_bytes: int, value_bytes: int) -> _RowCheck:
    return lambda key, value, _: (
        None if (len(key), len(value)) == (key_bytes, value_bytes) else _WRONG_LENGTH
    )


def _check_carried_payment_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    raw = PENDING_RECORD.decode(value).instruction
    if len(key) != 53:
        return _WRONG_LENGTH
    payment = decode(raw) if raw else None
    matches_key = payment is None or payment.account + payment.id == key[1:]
    return None if matches_key else "contains a payment of another account or id"


def _check_window_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    has_valid_length = len(key) == 17 and value and len(value) % ENTRY_BYTES == 0
    return None if has_valid_length else _WRONG_LENGTH


def _check_block_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    if len(key) != 9:
        return "has a key that is not a height"
    height = decode_block_record(value).header.height
    return None if height == schema.height_from_key(key) else f"contains block {height} instead"


def _check_epoch_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    if len(key) != 9:
        return "has a key that is not an epoch number"
    epoch = EPOCH_STEP.decode(value).members.epoch
    is_valid = epoch == schema.height_from_key(key)
    return None if is_valid else f"contains the validator set of epoch {epoch} instead"


def _check_pending_block_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    """A false list of transaction ids is not damage. Releases before 0.4.0 stored such lists, and
    a node replaces them when it starts.
    """
    try:
        data = BLOCK_DATA.decode(value)
    except Refused:
        return "is not a block"
    block_hash = compute_link(data.header, data.result)
    return None if block_hash == key[1:] else "is stored under the wrong block hash"


def _check_batch_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    raw_bodies = _BODIES.decode(value)
    digest = batch_digest([body_id(raw) for raw in raw_bodies])
    return None if digest == key[1:] else "has transactions that do not match the digest in its key"


def _check_evidence_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    EVIDENCE.decode(value)
    return None if len(key) == 28 else "has a key that is not a consensus position"


def _check_checkpoint_row(key: bytes, value: bytes, engine: EngineName) -> RowError:
    if len(key) != 9:
        return "has a key that is not a height"
    height = STORED_CHECKPOINT.decode(value).checkpoint.statement.height
    is_valid = height == schema.height_from_key(key)
    return None if is_valid else f"contains the checkpoint for height {height} instead"


_CHECKS: dict[bytes, _RowCheck] = {
    schema.FINAL[:1]: _check_meta_row,
    schema.ACCOUNT: _check_account_row,
    schema.RECORD: _check_record_row,
    schema.TAKEN: _require_lengths(53, 52),
    schema.REJECTED: _require_lengths(33, 20),
    schema.ENDED: _require_lengths(33, 20),
    schema.CARRIED: _check_carried_payment_row,
    schema.CONSUMED: _check_window_row,
    schema.BLOCK: _check_block_row,
    schema.LINK: _require_lengths(9, 32),
    schema.EPOCH: _check_epoch_row,
    schema.PENDING: _check_pending_block_row,
    schema.BATCH: _check_batch_row,
    schema.EVIDENCE: _check_evidence_row,
    schema.CHECKPOINT: _check_checkpoint_row,
}


def find_row_error(key: bytes, value: bytes, engine: EngineName) -> RowError:
    """Validate a single row and return a description of the problem, or None if it is valid."""
    check = _CHECKS.get(key[:1])
    if check is None:
        return "belongs to a table unknown to this release"
    try:
        return check(key, value, engine)
    except Refused as refusal:
        return f"cannot be decoded: {refusal.detail}"
    except (CorruptRowError, msgspec.DecodeError, UnicodeDecodeError) as error:
        return str(error)


# Whole tables


def check_rows(
    store: Store, engine: EngineName, heights: range, findings: Findings, progress: Progress
) -> dict[bytes, int]:
    """Validate every database row, check that no block or block hash is missing, and return the
    number of rows in each table.

    `heights` is the expected range, from the first stored block to the last final one.
    """
    counts: dict[bytes, int] = {}
    for table in sorted({*_CHECKS, *_iter_unknown_tables(store)}):
        last_key = table
        row_count = 0
        try:
            for key, value in store.scan(table):
                row_error = find_row_error(key, value, engine)
                if row_error is not None:
                    findings.add(Depth.RECORDS, key, row_error, parse_height_from_key(key))
                last_key = key
                row_count += 1
                if row_count % _PROGRESS_ROWS == 0:
                    progress("records", sum(counts.values()) + row_count, 0)
        except OperationalError as error:
            findings.add(
                Depth.RECORDS,
                last_key,
                f"cannot read the row after this one: {error}",
                parse_height_from_key(last_key),
            )
        counts[table] = row_count
    # There is one more hash than blocks, because the genesis hash is never pruned.
    expected_counts = {schema.BLOCK: len(heights), schema.LINK: len(heights) + 1}
    for table, expected_count in expected_counts.items():
        if counts[table] != expected_count:
            _check_heights_complete(store, table, heights, findings)
    total = sum(counts.values())
    progress("records", total, total)
    return counts


def _iter_unknown_tables(store: Store) -> Iterator[bytes]:
    """Yield key prefixes in the store that belong to no known table. Read errors are skipped,
    because the scan of a known table reports them.
    """
    for byte in range(256):
        prefix = bytes([byte])
        if prefix not in _CHECKS:
            try:
                if next(store.scan(prefix), None) is not None:
                    yield prefix
            except OperationalError:
                continue


def _check_heights_complete(store: Store, table: bytes, heights: range, findings: Findings) -> None:
    """Report missing heights and rows outside the expected range. Rows are read individually,
    because a scan stops at the first damaged row.
    """
    for height in heights:
        key = schema.height_key(table, height)
        try:
            if store.get(key) is None:
                findings.add(Depth.RECORDS, key, "is missing", height)
        except OperationalError as error:
            findings.add(Depth.RECORDS, key, str(error), height)
    try:
        for key, _ in store.scan(table):
            height = schema.height_from_key(key)
            if height >= heights.stop:
                last_height = heights.stop - 1
                findings.add(
                    Depth.RECORDS, key, f"is above the last final block {last_height}", height
                )
            elif height and height < heights.start:
                findings.add(Depth.RECORDS, key, "is below the ledger's first block", height)
    except OperationalError:
        return  # reported by the full scan


def parse_height_from_key(key: bytes) -> int | None:
    """Return the height in a block or block hash key, or None for other keys."""
    has_height = key[:1] in (schema.BLOCK, schema.LINK) and len(key) == 9
    return schema.height_from_key(key) if has_height else None
