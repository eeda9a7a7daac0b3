"""Verifies the stored replay protection entries against their hashes in the ledger state. The
entries are grouped into expiry windows by transaction deadline.

This is part of verification depth 3. An open window's rows, in order, must match its running hash.
A closed window's sorted entries must match its Merkle root. `chain_checks.check_state` verifies the
records themselves, and depth 4 checks the entries against the blocks.
"""

from tallystick.network.proofs.expiry_windows import (
    ENTRY_BYTES,
    OpenWindow,
    window_key,
    window_record,
)
from tallystick.network.proofs.merkle import root_of
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import windows_from
from tallystick.node.core.ledger.window_closure import WindowEntries
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.verify.checked_reads import Damaged, read
from tallystick.node.maintenance.verify.findings import Depth, Findings

_RECORDS = schema.RECORD + b"window/"


def check_windows(store: Store, rows: int, findings: Findings) -> None:
    """Verify all stored replay protection entries against their hashes in the ledger state.

    Pruned expiry windows are skipped. If none has been pruned, rows that belong to no window are
    also reported. `rows` is the table's row count.
    """
    seen = 0
    try:
        start_ms, gone = windows_from(store)
        oldest = window_key(start_ms + (gone > 0))
        for key, value in store.scan(_RECORDS):
            if len(key) == len(_RECORDS) + 8 and key[1:] >= oldest:
                seen += _check(store, key, value, findings)
    except OperationalError:
        return  # reported by the full scan
    if rows > seen and not start_ms and not findings.found:
        what = f"has {rows - seen} rows that belong to no expiry window"
        findings.add(Depth.MERKLE, schema.CONSUMED, what)


def _check(store: Store, key: bytes, value: bytes, findings: Findings) -> int:
    """Check the stored replay protection entries of one time window against their hash in the
    ledger state. Return the number of rows read.
    """
    try:
        record = window_record(value)
        entries = _entries(store, int.from_bytes(key[-8:], "big"), record.count)
    except (Damaged, Refused) as fault:
        findings.add(Depth.MERKLE, key, fault.detail if isinstance(fault, Refused) else str(fault))
        return 0
    if isinstance(record, OpenWindow):
        held = (entries.rows, entries.running) == (record.blocks, record.running)
    else:
        leaves = leaf_hashes(entries.between(0, entries.count))
        held = root_of(leaves) == record.root
    if not held or entries.count != record.count:
        findings.add(Depth.MERKLE, key, "does not match the entries of the expiry window")
    return entries.rows


def _entries(store: Store, start_ms: int, count: int) -> WindowEntries:
    entries = WindowEntries()
    while entries.count < count:
        row = read(store, schema.consumed_row(start_ms, entries.rows))
        if not row or len(row) % ENTRY_BYTES:
            raise Damaged(
                "the stored list of transactions that protects against replays is damaged: "
                f"database row {entries.rows} is missing or truncated"
            )
        entries.add(row)
    return entries
