"""The key layout of the node's database. A key is a one-letter table prefix followed by a
fixed-length name.

In the descriptions below, "+ account (20) → …" means that the prefix is followed by a 20-byte
account id, and that the row's value is what follows the arrow. Values are canonical msgpack unless
stated otherwise. Integers in keys are big-endian, so scans return them in ascending order.
"""

from collections.abc import Callable
from struct import Struct as Packing

FINAL = b"m/final"
"""Height (8 bytes) and hash (32) of the last final block."""
ENGINE = b"m/engine"
GUARD = b"m/guard"
"""The database's copy of the double-sign guard's record. The copy next to the vote key must never
be ahead of it.
"""
PEER_STATEMENTS = b"m/signers"
"""`consensus.accountability.rollback_detection.PeerStatements`."""

HORIZON = b"m/horizon"
"""The pruning boundary (`node.core.ledger.pruning_boundary`). Absent if all blocks are stored."""
WINDOWS_FROM = b"m/windows-from"
"""The oldest stored expiry window row: window start in ms (8 bytes) and row number (8). Absent if
none have been pruned.
"""
COMPLETE_FROM = b"m/whole-from"
"""The lowest height (8 bytes) at which blocks are stored with their transactions and not as
outlines. Absent if all stored blocks are complete.
"""
JOINING = b"m/joining"
"""The progress of a snapshot download (`node.maintenance.join.snapshot_import`). Never present in a
ledger that is in use.
"""

CHECKPOINT_SHARE = b"m/checkpoint-said"
"""Our latest checkpoint signature share. It is stored before it is sent, and no checkpoint below
its height is signed.
"""
CHECKPOINT_NEWEST = b"m/checkpoint-newest"
"""Height (8 bytes) of the latest stored checkpoint."""

ACCOUNT = b"a"
"""+ account (20) → [height of last write, seed, value]."""
RECORD = b"r"
"""+ state map key → value."""
TAKEN = b"t"
"""+ account (20) + id (32) → digest (32), height (8), index (4), block timestamp in ms (8)."""
REJECTED = b"x"
"""+ body id (32) of a transaction rejected without consuming its id → height (8), index (4),
valid_until_ms (8).
"""
ENDED = b"f"
"""+ digest (32) of a held payment → height (8) and index (4) of its final outcome, block timestamp
in ms (8).
"""
CARRIED = b"g"
"""+ account (20) + id (32) → a `PendingRecord` for a held `Payment` that outlasted the block that
ordered it. The pruner writes the row, and deletes it with the block that ends the payment.
"""
CONSUMED = b"w"
"""+ window start in ms (8) + row number (8) → the concatenated entries that one block consumed in
that window.
"""
BLOCK = b"B"
"""+ height (8) → `BlockRecord`."""
LINK = b"H"
"""+ height (8) → block hash (32). The row for height 0 is never pruned."""
EPOCH = b"E"
"""+ epoch (8), starting at 1 → `network.proofs.receipts.EpochStep`: the block that opened the
epoch, and its validator set.
"""
PENDING = b"p"
"""+ block hash (32) → a non-final block, persisted before voting for it."""
EVIDENCE = b"e"
"""+ epoch (8), signer (2), kind (1), view (8), height (8) →
`network.proofs.equivocation.Evidence`.
"""
CHECKPOINT = b"c"
"""+ height (8) → `network.proofs.checkpoints.StoredCheckpoint`."""
BATCH = b"q"
"""+ batch digest (32) → list of raw transactions that have not been ordered yet."""

_HEIGHT = Packing(">Q")
_ROW = Packing(">QQ")
_POSITION = Packing(">QIQ")


def height_key(table: bytes, height: int) -> bytes:
    return table + _HEIGHT.pack(height)


def height_from_key(key: bytes) -> int:
    return int.from_bytes(key[1:9], "big")


def window_row_key(start_ms: int, number: int) -> bytes:
    """Return the database key of one row in the list of transactions whose deadlines fall in a
    given time window.

    Rows are numbered from 0 so that each can be read by key, because an encrypted store does not
    preserve key order.
    """
    return CONSUMED + pack_window_row(start_ms, number)


pack_window_row: Callable[[int, int], bytes] = _ROW.pack
"""Packs (window start in ms, row number) into 16 bytes."""


def unpack_window_row(value: bytes) -> tuple[int, int]:
    start_ms, number = _ROW.unpack(value)
    return start_ms, number


pack_position: Callable[[int, int, int], bytes] = _POSITION.pack
"""Packs (height, index, time in ms) into 20 bytes."""


def unpack_position(value: bytes, offset: int) -> tuple[int, int, int]:
    height, index, time_ms = _POSITION.unpack_from(value, offset)
    return height, index, time_ms
