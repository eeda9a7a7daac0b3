"""Restores archived blocks to the ledger, highest first, together with their derived rows.

The archive is not trusted. Each file is verified like a ledger (`chain_checks`), including
certificates, from its pruning boundary up to the ledger's first block, and is then applied in one
atomic write. Expiry window entries are rebuilt from the blocks at the end; if that is interrupted,
repeat the call. Checkpoints are not restored, because a newer checkpoint covers the old ones.
"""

from collections.abc import Container, Iterator
from pathlib import Path

import msgspec

from tallystick.common.errors import OperationalError, require_present
from tallystick.contracts.replay_protection import get_entry_flag
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY
from tallystick.network.proofs.expiry_windows import window_start
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord, transaction_outcomes
from tallystick.node.core.ledger.pruning_boundary import (
    HORIZON,
    PruningBoundary,
    first_complete_height,
    first_stored_height,
    first_stored_window_row,
    load_boundary,
)
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.core.sync.block_outlines import (
    build_outline,
    build_outline_rows,
    check_outline,
    has_all_transactions,
)
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES, Row
from tallystick.node.maintenance.height_set import HeightSet
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks, ArchiveFile
from tallystick.node.maintenance.prune.block_completion import fill_missing_transactions
from tallystick.node.maintenance.prune.pruner import PruneResult
from tallystick.node.maintenance.verify.chain_checks import ChainVerifier
from tallystick.node.maintenance.verify.checked_reads import (
    CorruptRowError,
    decode_block_record,
    read_block,
)
from tallystick.node.maintenance.verify.findings import Findings, Progress, ignore_progress
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.storage.memory_store import MemoryStore


def restore_blocks(
    store: WritableStore,
    genesis: Genesis,
    archive: Archive,
    progress: Progress = ignore_progress,
    check_vote: Verify = verify_vote,
) -> PruneResult:
    """Copy archived blocks back into the ledger, going back as far as possible without a gap. Also
    fill in the transactions of blocks that were stored without them.

    The result lists blocks that are still missing, and files that are damaged, missing or encrypted
    with another key. Raises `OperationalError` if the folder cannot be read.
    """
    old_first_height = first_stored_height(store)
    file_count = 0
    read_errors: dict[Path, str] = {}
    for file in archive.list_files():
        first_height = first_stored_height(store)
        if file.first_height >= first_height or file.last_height < first_height - 1:
            continue  # already present, or there is a gap above it
        try:
            rows = build_restore_rows(store, genesis, file, archive.read_rows(file), check_vote)
        except OperationalError as error:
            read_errors[file.path] = str(error)
            continue  # another file may have its blocks, too
        store.write([rows])
        file_count += 1
        progress("put back", old_first_height - file.first_height, old_first_height)
    first_height = first_stored_height(store)
    archived_blocks = ArchivedBlocks(archive)
    incomplete_heights = fill_missing_transactions(store, archived_blocks.find_records, progress)
    restore_expiry_windows(store, genesis)
    read_errors |= (
        find_unreadable_files(archive, first_height, read_errors) | archived_blocks.read_errors
    )
    problems = [*read_errors.values(), *describe_gaps(archive, first_height, read_errors)]
    if first_height > 1:
        first_archived_height = min(
            (file.first_height for file in archive.list_files() if file.path not in read_errors),
            default=first_height,
        )
        last_missing = min(first_height, first_archived_height) - 1
        if last_missing:
            description = f"not in any file of {archive.folder}"
            problems.append(describe_heights(1, last_missing, description))
    problems += describe_missing_transactions(incomplete_heights, archive)
    return PruneResult(first_height, old_first_height - first_height, file_count, tuple(problems))


def find_unreadable_files(
    archive: Archive, first_height: int, skipped_paths: Container[Path]
) -> dict[Path, str]:
    """Return an error message for each unreadable archive file that holds blocks older than the
    ledger's first block, so that all can be reported together.
    """
    errors: dict[Path, str] = {}
    for file in archive.list_files():
        if file.first_height < first_height and file.path not in skipped_paths:
            try:
                parse_archive_rows(file, archive.read_rows(file))
            except OperationalError as error:
                errors[file.path] = str(error)
            except (CorruptRowError, Refused) as exc:
                detail = exc.detail if isinstance(exc, Refused) else str(exc)
                errors[file.path] = f"{file.path}: {detail}"
    return errors


def describe_gaps(
    archive: Archive, first_height: int, read_errors: Container[Path]
) -> Iterator[str]:
    """Yield a message for each gap in the archive: a range of blocks that no readable file
    contains.

    Only heights between the lowest archive file and `first_height`, the ledger's first block, are
    considered.
    """
    for file in sorted(archive.list_files(), key=lambda file: file.last_height, reverse=True):
        if file.path in read_errors or file.first_height >= first_height:
            continue
        if file.last_height < first_height - 1:
            yield describe_heights(
                file.last_height + 1,
                first_height - 1,
                f"not in any readable file of {archive.folder}",
            )
        first_height = file.first_height


def describe_missing_transactions(heights: HeightSet, archive: Archive) -> Iterator[str]:
    """Yield a message for each range of blocks whose transactions are missing from both the ledger
    and the archive, highest first.
    """
    reason = f"stored without transactions, and no file of {archive.folder} contains them"
    firsts = [height for height in heights if height - 1 not in heights]
    lasts = [height for height in heights if height + 1 not in heights]
    for first, last in zip(reversed(firsts), reversed(lasts), strict=True):
        yield describe_heights(first, last, reason)


def describe_heights(first: int, last: int, description: str) -> str:
    subject = f"block {first} is" if first == last else f"blocks {first} to {last} are"
    return f"{subject} {description}"


def build_restore_rows(
    store: Store, genesis: Genesis, file: ArchiveFile, rows: list[Row], check_vote: Verify
) -> Pairs:
    """Verify an archive file and return the ledger rows that restore it. Raises `OperationalError`
    unless its blocks are certified by a quorum and lead up to the ledger's first block.
    """
    path = file.path
    first_height = first_stored_height(store)
    try:
        boundary, records = parse_archive_rows(file, rows)
        records = [record for record in records if record.header.height < first_height]
        ledger_boundary = require_present(
            load_boundary(store), "pruned ledger has no pruning boundary"
        )
        if compute_link(records[-1].header, records[-1].result) != ledger_boundary.link:
            raise CorruptRowError(
                f"block {first_height - 1} is not the parent of this ledger's first block"
            )
        pairs = {key: row for record in records for key, row in _build_block_rows(record).items()}
        chain = [*records, *_iter_certifying_blocks(store, records)]
        _verify_blocks(store, genesis, boundary, chain, check_vote)
    except CorruptRowError as damage:
        raise OperationalError(f"{path}: {damage}") from None
    except Refused as refusal:
        raise OperationalError(f"{path}: {refusal.detail}") from None
    pairs = {key: row for key, row in pairs.items() if not _is_id_reused(store, key, first_height)}
    outline_heights = [
        record.header.height for record in records if not has_all_transactions(record)
    ]
    if outline_heights:
        complete_from = int.from_bytes(store.get(schema.COMPLETE_FROM) or b"", "big")
        if complete_from <= max(outline_heights):
            pairs[schema.COMPLETE_FROM] = (max(outline_heights) + 1).to_bytes(8, "big")
    return pairs | {schema.HORIZON: None if boundary is None else HORIZON.encode(boundary)}


def parse_archive_rows(
    file: ArchiveFile, rows: list[Row]
) -> tuple[PruningBoundary | None, list[BlockRecord]]:
    """Return an archive file's pruning boundary and blocks. Raises `CorruptRowError` if the blocks
    do not match the file name.
    """
    boundary = None
    if rows and rows[0][0] == schema.HORIZON:
        boundary = HORIZON.decode(rows[0][1])
        rows = rows[1:]
    heights = range(file.first_height, file.last_height + 1)
    first_height = 1 if boundary is None else boundary.first
    if len(rows) != len(heights) or first_height != file.first_height:
        raise CorruptRowError("the archive file's blocks do not match the range in its name")
    records = []
    for (key, value), height in zip(rows, heights, strict=True):
        record = decode_block_record(value)
        if key != schema.height_key(schema.BLOCK, height) or record.header.height != height:
            raise CorruptRowError("the archive file's blocks do not match the range in its name")
        records.append(record)
    return boundary, records


def _build_block_rows(record: BlockRecord) -> Pairs:
    """Return all ledger rows that belong only to this block."""
    outline = build_outline(record)
    height = record.header.height
    rows = build_outline_rows(outline, check_outline(outline), record.certificate)
    rows[schema.height_key(schema.BLOCK, height)] = msgspec.msgpack.encode(record)
    rows[schema.height_key(schema.LINK, height)] = compute_link(record.header, record.result)
    return rows


def _iter_certifying_blocks(store: Store, records: list[BlockRecord]) -> Iterator[BlockRecord]:
    """Yield the later blocks that are needed to verify a range of archived blocks. A block may be
    covered by a later block's quorum certificate instead of its own.

    Blocks that are needed in turn to verify those later blocks are included.
    """
    height = records[-1].header.height
    certified_height = max(record.certificate.height for record in records)
    while height < certified_height:
        height += 1
        record = read_block(store, height)
        certified_height = max(certified_height, record.certificate.height)
        yield record


def _verify_blocks(
    store: Store,
    genesis: Genesis,
    boundary: PruningBoundary | None,
    records: list[BlockRecord],
    check_vote: Verify,
) -> None:
    """Verify the blocks as a standalone ledger. Raises `CorruptRowError` on any error."""
    scratch_store = MemoryStore(dict(store.scan(schema.EPOCH)))
    for record in records:
        scratch_store.write([_build_block_rows(record)])
    genesis_link_key = schema.height_key(schema.LINK, 0)
    scratch_store.write([{genesis_link_key: store.get(genesis_link_key)}])
    findings = Findings()
    verifier = ChainVerifier(
        scratch_store, genesis, Epochs(genesis, check_vote), findings, merkle=True
    )
    verifier.boundary = boundary
    heights = range(records[0].header.height, records[-1].header.height + 1)
    verifier.complete_from = heights.stop  # any of these blocks may lack its transactions
    verifier.run(heights, ignore_progress)
    if findings.items:
        raise CorruptRowError(findings.items[0].describe())


def _is_id_reused(store: Store, key: bytes, first: int) -> bool:
    """Return whether a transaction in the ledger has reused an archived transaction's id."""
    stored = store.get(key) if key[:1] == schema.TAKEN else None
    return stored is not None and schema.unpack_position(stored, 32)[0] >= first


# Expiry windows


def restore_expiry_windows(store: WritableStore, genesis: Genesis) -> None:
    """Rebuild the pruned replay protection entries from the restored blocks.

    An expiry window is rebuilt only if all of its blocks have been restored. The entries take
    effect only with the last write.
    """
    end_ms, deleted_count = first_stored_window_row(store)
    from_ms = _find_first_complete_window_ms(store, genesis)
    if (end_ms, deleted_count) <= (from_ms, 0):
        return
    window_ms = genesis.parameters.window_ms
    if deleted_count:
        end_ms += window_ms  # include the partly deleted window
    if _has_outline_blocks_before(store, end_ms):
        return
    controls_row = store.get(schema.RECORD + CONTROLS_FROM_KEY)
    controls_from = None if controls_row is None else CONTROLS_FROM.decode(controls_row).height
    row_counts: dict[int, int] = {}
    batch: Pairs = {}
    batch_bytes = 0
    height = first_stored_height(store)
    while (record := read_block(store, height)).header.time_ms < end_ms:
        for start_ms, entries in _build_window_entries(record, window_ms, controls_from).items():
            if from_ms <= start_ms < end_ms:
                row_number = row_counts.get(start_ms, 0)
                row_counts[start_ms] = row_number + 1
                batch[schema.window_row_key(start_ms, row_number)] = entries
                batch_bytes += len(entries)
        if batch_bytes >= SEGMENT_BYTES:
            store.write([batch])
            batch, batch_bytes = {}, 0
        height += 1
    batch[schema.WINDOWS_FROM] = schema.pack_window_row(from_ms, 0) if from_ms else None
    store.write([batch])


def _has_outline_blocks_before(store: Store, end_ms: int) -> bool:
    """Return whether any block older than `end_ms` is stored without its transactions. Replay
    protection entries cannot be rebuilt without the transactions' deadlines.
    """
    for height in range(first_stored_height(store), first_complete_height(store)):
        record = read_block(store, height)
        if record.header.time_ms >= end_ms:
            return False
        if not has_all_transactions(record):
            return True
    return False


def _find_first_complete_window_ms(store: Store, genesis: Genesis) -> int:
    """Return the earliest transaction deadline for which the ledger still has every block that
    could contain such a transaction, or 0 if no block was pruned.

    The time is rounded up to the start of an expiry window.
    """
    boundary = load_boundary(store)
    parameters = genesis.parameters
    if boundary is None:
        return 0
    latest_ms = boundary.header.time_ms + parameters.max_validity_ms
    return window_start(latest_ms, parameters.window_ms) + parameters.window_ms


def _build_window_entries(
    record: BlockRecord, window_ms: int, controls_from: int | None
) -> dict[int, bytes]:
    """Return the replay protection entries for a block's transactions, grouped by the time window
    in which each transaction expires.

    The format is that of `contracts.replay_protection`.
    """
    entries: dict[int, bytes] = {}
    for raw_body, raw_outcome in zip(record.bodies, transaction_outcomes(record), strict=True):
        outcome = OUTCOME.decode(raw_outcome)
        start_ms = window_start(decode(raw_body).valid_until_ms, window_ms)
        flag = get_entry_flag(outcome, controls_from)
        entry = outcome.account + outcome.id + outcome.digest + flag + outcome.body_id
        entries[start_ms] = entries.get(start_ms, b"") + entry
    return entries
