"""Restores archived blocks to the ledger, highest first, together with their derived rows.

The archive is not trusted. Each file is verified like a ledger (`chain_checks`), including
certificates, from its pruning boundary up to the ledger's first block, and is then applied in one
atomic write. Expiry window entries are rebuilt from the blocks at the end; if that is interrupted,
repeat the call. Checkpoints are not restored, because a newer checkpoint covers the old ones.
"""

from collections.abc import Container, Iterator, Sequence
from pathlib import Path

import msgspec

from tallystick.contracts.replay_protection import flag_of
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY
from tallystick.network.proofs.expiry_windows import window_start
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import OperationalError, Refused, present
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions.codec import decode
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord, own_outcomes
from tallystick.node.core.ledger.pruning_boundary import (
    HORIZON,
    Horizon,
    first_of,
    horizon_of,
    whole_from,
    windows_from,
)
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.core.sync.block_outlines import check_outline, is_whole, outline_of, rows_of
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES, Row
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks, ArchiveFile
from tallystick.node.maintenance.prune.block_completion import fill
from tallystick.node.maintenance.prune.pruner import Pruned
from tallystick.node.maintenance.verify.chain_checks import ChainVerifier
from tallystick.node.maintenance.verify.checked_reads import Damaged, block_record, read_block
from tallystick.node.maintenance.verify.findings import Findings, Progress, silent
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.storage.memory_store import MemoryStore

_encode = msgspec.msgpack.Encoder().encode


def restore_blocks(
    store: WritableStore,
    genesis: Genesis,
    archive: Archive,
    progress: Progress = silent,
    check_vote: Verify = verify_vote,
) -> Pruned:
    """Copy archived blocks back into the ledger, going back as far as possible without a gap. Also
    fill in the transactions of blocks that were stored without them.

    The result's `lacking` lists blocks that are still missing and files that are damaged, missing
    or encrypted with another key. Raises `OperationalError` if the folder cannot be read.
    """
    begin, files = first_of(store), 0
    unread: dict[Path, str] = {}
    for file in archive.files():
        first = first_of(store)
        if file.first >= first or file.last < first - 1:
            continue  # already present, or there is a gap above it
        try:
            pairs = rows_to_restore(store, genesis, file, archive.rows(file), check_vote)
        except OperationalError as error:
            unread[file.path] = str(error)
            continue  # another file may have its blocks, too
        store.write([pairs])
        files += 1
        progress("put back", begin - file.first, begin)
    first, archived = first_of(store), ArchivedBlocks(archive)
    outlines = fill(store, archived.find, progress)
    restore_windows(store, genesis)
    unread |= unreadable(archive, first, unread) | archived.unread
    lacking = [*unread.values(), *gaps_below(archive, first, unread)]
    if first > 1:
        begins = min(
            (file.first for file in archive.files() if file.path not in unread), default=first
        )
        below = min(first, begins) - 1
        lacking += (
            [describe_heights(1, below, f"not in any file of {archive.folder}")] if below else []
        )
    lacking += describe_missing_transactions(outlines, archive)
    return Pruned(first, begin - first, files, tuple(lacking))


def unreadable(archive: Archive, first: int, known: Container[Path]) -> dict[Path, str]:
    """Return an error message for each unreadable archive file that holds blocks older than the
    ledger's first block, so that all can be reported together.
    """
    found: dict[Path, str] = {}
    for file in archive.files():
        if file.first < first and file.path not in known:
            try:
                contents_of(file, archive.rows(file))
            except OperationalError as error:
                found[file.path] = str(error)
            except (Damaged, Refused) as fault:
                what = fault.detail if isinstance(fault, Refused) else str(fault)
                found[file.path] = f"{file.path}: {what}"
    return found


def gaps_below(archive: Archive, first: int, unread: Container[Path]) -> Iterator[str]:
    """Yield a message for each gap in the archive: a range of blocks that no readable file
    contains.

    Only heights between the lowest archive file and `first`, the ledger's first block, are
    considered.
    """
    for file in sorted(archive.files(), key=lambda file: file.last, reverse=True):
        if file.path in unread or file.first >= first:
            continue
        if file.last < first - 1:
            yield describe_heights(
                file.last + 1, first - 1, f"not in any readable file of {archive.folder}"
            )
        first = file.first


def describe_missing_transactions(outlines: Sequence[int], archive: Archive) -> Iterator[str]:
    """Yield a message for each range of blocks whose transactions are missing from both the ledger
    and the archive.

    `outlines` are the heights of these blocks, highest first.
    """
    why = f"stored without transactions, and no file of {archive.folder} contains them"
    last = None
    for at, height in enumerate(outlines):
        last = height if last is None else last
        if at + 1 == len(outlines) or outlines[at + 1] != height - 1:
            yield describe_heights(height, last, why)
            last = None


def describe_heights(first: int, last: int, what: str) -> str:
    return f"block {first} is {what}" if first == last else f"blocks {first} to {last} are {what}"


def rows_to_restore(
    store: Store, genesis: Genesis, file: ArchiveFile, rows: list[Row], check_vote: Verify
) -> Pairs:
    """Verify an archive file and return the ledger rows that restore it. Raises `OperationalError`
    unless its blocks are certified by a quorum and lead up to the ledger's first block.
    """
    path, first = file.path, first_of(store)
    try:
        horizon, records = contents_of(file, rows)
        records = [record for record in records if record.header.height < first]
        stands_on = present(horizon_of(store), "pruned ledger has no pruning boundary").link
        if link_of(records[-1].header, records[-1].result) != stands_on:
            raise Damaged(f"block {first - 1} is not the parent of this ledger's first block")
        pairs = {key: row for record in records for key, row in _rows_of_block(record).items()}
        _walk(store, genesis, horizon, [*records, *_certifying(store, records)], check_vote)
    except Damaged as damaged:
        raise OperationalError(f"{path}: {damaged}") from None
    except Refused as refused:
        raise OperationalError(f"{path}: {refused.detail}") from None
    pairs = {key: row for key, row in pairs.items() if not _is_taken_again(store, key, first)}
    outlines = [record.header.height for record in records if not is_whole(record)]
    if outlines and int.from_bytes(store.get(schema.WHOLE_FROM) or b"", "big") <= max(outlines):
        pairs[schema.WHOLE_FROM] = (max(outlines) + 1).to_bytes(8, "big")
    return pairs | {schema.HORIZON: None if horizon is None else HORIZON.encode(horizon)}


def contents_of(file: ArchiveFile, rows: list[Row]) -> tuple[Horizon | None, list[BlockRecord]]:
    """Return an archive file's pruning boundary and blocks. Raises `Damaged` if the blocks do not
    match the file name.
    """
    horizon = None
    if rows and rows[0][0] == schema.HORIZON:
        horizon, rows = HORIZON.decode(rows[0][1]), rows[1:]
    heights = range(file.first, file.last + 1)
    if len(rows) != len(heights) or (1 if horizon is None else horizon.first) != file.first:
        raise Damaged("the archive file's blocks do not match the range in its name")
    records = []
    for (key, value), height in zip(rows, heights, strict=True):
        record = block_record(value)
        if key != schema.at_height(schema.BLOCK, height) or record.header.height != height:
            raise Damaged("the archive file's blocks do not match the range in its name")
        records.append(record)
    return horizon, records


def _rows_of_block(record: BlockRecord) -> Pairs:
    """Return all ledger rows that belong only to this block."""
    outline, height = outline_of(record), record.header.height
    rows = rows_of(outline, check_outline(outline), record.certificate)
    rows[schema.at_height(schema.BLOCK, height)] = _encode(record)
    rows[schema.at_height(schema.LINK, height)] = link_of(record.header, record.result)
    return rows


def _certifying(store: Store, records: list[BlockRecord]) -> Iterator[BlockRecord]:
    """Yield the later blocks that are needed to verify a range of archived blocks. A block may be
    covered by a later block's quorum certificate instead of its own.

    Blocks that are needed in turn to verify those later blocks are included.
    """
    height = records[-1].header.height
    certified = max(record.certificate.height for record in records)
    while height < certified:
        height += 1
        record = read_block(store, height)
        certified = max(certified, record.certificate.height)
        yield record


def _walk(
    store: Store,
    genesis: Genesis,
    horizon: Horizon | None,
    records: list[BlockRecord],
    check_vote: Verify,
) -> None:
    """Verify the blocks as a standalone ledger. Raises `Damaged` on any error."""
    alone = MemoryStore(dict(store.scan(schema.EPOCH)))
    for record in records:
        alone.write([_rows_of_block(record)])
    genesis_link = schema.at_height(schema.LINK, 0)
    alone.write([{genesis_link: store.get(genesis_link)}])
    findings = Findings()
    walk = ChainVerifier(alone, genesis, Epochs(genesis, check_vote), findings, merkle=True)
    walk.horizon = horizon
    walk.whole_from = records[-1].header.height + 1  # outlines may be among them
    walk.run(range(records[0].header.height, records[-1].header.height + 1), silent)
    if findings.found:
        raise Damaged(findings.found[0].sentence())


def _is_taken_again(store: Store, key: bytes, first: int) -> bool:
    """Return whether an archived transaction's id (idempotency key) has since been reused by a
    transaction that is still in the ledger.
    """
    stored = store.get(key) if key[:1] == schema.TAKEN else None
    return stored is not None and schema.place_in(stored, 32)[0] >= first


# Expiry windows


def restore_windows(store: WritableStore, genesis: Genesis) -> None:
    """Rebuild the pruned replay protection entries from the restored blocks.

    An expiry window is rebuilt only if all of its blocks have been restored. The entries take
    effect only with the last write.
    """
    end_ms, gone = windows_from(store)
    begin_ms = _whole_windows_from(store, genesis)
    if (end_ms, gone) <= (begin_ms, 0):
        return
    window_ms = genesis.parameters.window_ms
    end_ms += window_ms if gone else 0
    if _lacks_deadlines(store, end_ms):
        return
    stored = store.get(schema.RECORD + CONTROLS_FROM_KEY)
    controls_from = None if stored is None else CONTROLS_FROM.decode(stored).height
    numbers: dict[int, int] = {}
    pairs: Pairs = {}
    size, height = 0, first_of(store)
    while (record := read_block(store, height)).header.time_ms < end_ms:
        for start_ms, entries in _entries_of(record, window_ms, controls_from).items():
            if begin_ms <= start_ms < end_ms:
                number = numbers[start_ms] = numbers.get(start_ms, -1) + 1
                pairs[schema.consumed_row(start_ms, number)] = entries
                size += len(entries)
        if size >= SEGMENT_BYTES:
            store.write([pairs])
            pairs, size = {}, 0
        height += 1
    pairs[schema.WINDOWS_FROM] = schema.row(begin_ms, 0) if begin_ms else None
    store.write([pairs])


def _lacks_deadlines(store: Store, end_ms: int) -> bool:
    """Return whether any block older than `end_ms` is stored without its transactions. Replay
    protection entries cannot be rebuilt without the transactions' deadlines.
    """
    for height in range(first_of(store), whole_from(store)):
        record = read_block(store, height)
        if record.header.time_ms >= end_ms:
            return False
        if not is_whole(record):
            return True
    return False


def _whole_windows_from(store: Store, genesis: Genesis) -> int:
    """Return the earliest transaction deadline for which the ledger still has every block that
    could contain such a transaction, or 0 if no block was pruned.

    The time is rounded up to the start of an expiry window.
    """
    horizon, parameters = horizon_of(store), genesis.parameters
    if horizon is None:
        return 0
    latest_ms = horizon.header.time_ms + parameters.max_validity_ms
    return window_start(latest_ms, parameters.window_ms) + parameters.window_ms


def _entries_of(record: BlockRecord, window_ms: int, controls_from: int | None) -> dict[int, bytes]:
    """Return the replay protection entries for a block's transactions, grouped by the time window
    in which each transaction expires.

    The format is that of `contracts.replay_protection`.
    """
    entries: dict[int, bytes] = {}
    for raw, encoded in zip(record.bodies, own_outcomes(record), strict=True):
        outcome, start_ms = (
            OUTCOME.decode(encoded),
            window_start(decode(raw).valid_until_ms, window_ms),
        )
        flag = flag_of(outcome, controls_from)
        entry = outcome.account + outcome.id + outcome.digest + flag + outcome.body_id
        entries[start_ms] = entries.get(start_ms, b"") + entry
    return entries
