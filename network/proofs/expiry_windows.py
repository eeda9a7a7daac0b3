"""Formats of the state records that group the ledger's transactions by deadline.

An expiry window holds every ordered transaction whose deadline falls in one time period.

An entry is account (20 bytes) ‖ id (32) ‖ digest (32) ‖ flag (1) ‖ body id (32). An open window's
record has an entry count and a running hash. Once no block can add to the window, its sorted
entries become the leaves of an RFC 6962 tree. The `windows` record marks the time before which all
windows are closed; a closed window without a record had no entries.

`tallystick.contracts.replay_protection` closes windows, and
`tallystick.network.proofs.non_inclusion` builds non-inclusion proofs on them.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.wire.blocks import U64, Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag

WINDOWS_KEY: Final = b"windows"
"""The state key of the single `WindowsMark` record."""

ENTRY_BYTES: Final = 117
ENTRY_PREFIX_BYTES: Final = 84
"""The length of an entry's prefix, account ‖ id ‖ digest, which a non-inclusion proof refers to."""

BYTES_ONLY: Final = b"\x00"
"""The entry flag for a copy that the account's keys did not sign. It says nothing about the
digest.
"""
TOOK_ID: Final = b"\x01"
"""The entry flag for an authorized transaction that was the first to use its (account, id)."""
ID_TAKEN: Final = b"\x02"
"""The entry flag for an authorized transaction that was rejected because its id was in use."""
WAITS: Final = b"\x03"
"""Like `TOOK_ID`, for a held payment. The hold ends at the latest when this window closes."""
ATTESTS: Final = b"\x04"
"""Like `TOOK_ID`, for an attestation. It stays in the state until this window closes."""
AUTHORISED: Final = TOOK_ID
"""The lowest flag value of an authorized transaction."""

_RUNNING_HASH_TAG = Tag(b"tallystick/window")


def window_key(start_ms: int) -> bytes:
    """Return the state key of the record for one period of transaction deadlines (an expiry
    window).

    `start_ms` is the start of the period, a multiple of `window_ms`.
    """
    return b"window/" + start_ms.to_bytes(8, "big")


def window_start(time_ms: int, window_ms: int) -> int:
    """Round a transaction deadline down to the start of its fixed-length expiry window."""
    return time_ms - time_ms % window_ms


def extend_running_hash(running_hash: bytes, entries: bytes) -> bytes:
    """Add one block's transactions to the running hash of those with deadlines in the same period.

    `entries` holds the block's concatenated entries for that period's expiry window, which must be
    open.
    """
    return _RUNNING_HASH_TAG.hash(running_hash + entries)


class OpenWindow(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The count and running hash of the transactions so far whose deadlines fall in one period.

    This is the state record of an expiry window that is not closed yet.
    """

    count: U64
    blocks: U64
    """The number of blocks that added entries, which is also a node's next row number."""
    running: Hash


class ClosedWindow(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The final count and Merkle root of the transactions whose deadlines fell in one past period.

    Once a period (an expiry window) has ended, its `ClosedWindow` record stays in the ledger state
    permanently. Empty windows have no record. This record has one field fewer than the record of a
    window that is still open (`OpenWindow`), so an open window's running hash cannot be passed off
    as a final Merkle root.
    """

    count: Annotated[int, Meta(ge=1, le=2**63 - 1)]
    root: Hash


class WindowsMark(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record that tracks which time periods are closed, so that no transaction with a
    deadline in them can be added.

    Its key is `windows`. Each period is an expiry window, identified by its start time in
    milliseconds. When a period has ended, the ledger closes its window: it builds a final Merkle
    tree of the transactions whose deadlines fell in that period.
    """

    format: Annotated[int, Meta(ge=1, le=1)]
    oldest_ms: U64
    """The oldest window that is not closed yet."""
    current_ms: U64
    """The window that contains the last block's time. Older windows receive no more entries."""
    newest_ms: U64
    """The newest window that has any entries, or 0 if there is none."""
    hashed: U64
    """The number of the oldest window's entries that have been hashed into `peaks`."""
    peaks: Annotated[bytes, Meta(max_length=63 * 32)]
    """The 32-byte roots of the complete subtrees over those entries, largest first."""


OPEN_WINDOW = Codec(OpenWindow, bytes_max=64)
CLOSED_WINDOW = Codec(ClosedWindow, bytes_max=64)
WINDOWS_MARK = Codec(WindowsMark, bytes_max=4_096)

_TWO_FIELDS: Final = b"\x92"


def decode_window_record(value: bytes) -> OpenWindow | ClosedWindow:
    """Decode the state record that summarizes the transactions with deadlines in one period.

    The period's expiry window may be open or closed. Raises `Refused` if the record is invalid.
    """
    return (CLOSED_WINDOW if value.startswith(_TWO_FIELDS) else OPEN_WINDOW).decode(value)
