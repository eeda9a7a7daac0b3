"""Read helpers for a possibly damaged ledger, which return a row's contents or raise `Damaged`.

This module also finds the last block of a ledger with unreadable rows. `row_checks` validates each
row, and `chain_checks` checks rows against each other.
"""

from typing import Final

import msgspec

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.accounts import AccountRow, decode_row
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, BlockRecord
from tallystick.node.core.ledger.pruning_boundary import Horizon, horizon_of
from tallystick.node.core.ports import Store

_encode = msgspec.msgpack.Encoder().encode

Fault = str | None
"""A description of what is wrong with a row, or None if it is valid."""


class Damaged(Exception):
    """Raised when a ledger row is damaged. The message describes the damage."""


UNREAD_MAX: Final = 1_000
"""Maximum consecutive unreadable heights to skip. One failed checksum hides 4 KiB of rows, about
100 block hashes.
"""


def block_record(value: bytes) -> BlockRecord:
    """Decode a stored block record. Raises `Damaged` if it is malformed or not canonical."""
    try:
        record = BLOCK_RECORD.decode(value)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Damaged(f"cannot be decoded: {error}") from None
    if _encode(record) != value:
        raise Damaged("is not canonically encoded")
    return record


def read_block(store: Store, height: int) -> BlockRecord:
    """Return the block at `height`. Raises `Damaged` if its row is missing or malformed."""
    value = read(store, schema.at_height(schema.BLOCK, height))
    if value is None:
        raise Damaged("is missing")
    record = block_record(value)
    if record.header.height != height:
        raise Damaged(f"contains block {record.header.height} instead")
    return record


def account_row(value: bytes) -> AccountRow:
    """Decode a stored account row. Raises `Damaged` if it is malformed."""
    try:
        return decode_row(value)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Damaged(f"cannot be decoded: {error}") from None


def read(store: Store, key: bytes) -> bytes | None:
    """Return the value for `key`, or None if it is absent. Raises `Damaged` if the storage checksum
    fails.
    """
    try:
        return store.get(key)
    except OperationalError as error:
        raise Damaged(str(error)) from None


def final_of(value: bytes | None) -> tuple[int, bytes]:
    """Decode the last-final-block row into (height, block hash). Raises `Damaged` if it is missing
    or malformed.
    """
    if value is None:
        raise Damaged("is missing")
    if len(value) != 40:
        raise Damaged(f"has {len(value)} bytes, not 40")
    return int.from_bytes(value[:8], "big"), value[8:]


def read_horizon(store: Store) -> Horizon | None:
    """Return the ledger's pruning boundary, or None if it starts at block 1. Raises `Damaged` if
    the row is damaged.
    """
    try:
        return horizon_of(store)
    except OperationalError as error:
        raise Damaged(str(error)) from None
    except Refused as refused:
        raise Damaged(f"cannot be decoded: {refused.detail}") from None


def last_final(store: Store, first: int = 1) -> tuple[int, bytes, Fault]:
    """Find the last final block of a possibly damaged ledger. Return its height, its hash, and an
    error message if the stored pointer to it is damaged.

    `first` is the lowest stored block. A recorded height with no stored block hash is not trusted,
    because one flipped bit could turn it into 2**60. The last final block is then found by scanning
    up to the first gap.
    """
    try:
        height, link = final_of(read(store, schema.FINAL))
        if _has(store, schema.at_height(schema.LINK, height)):
            return height, link, None
        fault = f"refers to block {height}, which has no stored block hash"
    except Damaged as damaged:
        fault = str(damaged)
    height = highest(store, first - 1)
    try:
        return height, read(store, schema.at_height(schema.LINK, height)) or b"", fault
    except Damaged:
        return height, b"", fault


def lowest(store: Store) -> int:
    """Return the height of the first stored block, for use when the pruning boundary is
    unreadable.
    """
    try:
        return next((schema.height_in(key) for key, _ in store.scan(schema.BLOCK)), 1)
    except OperationalError:
        return 1


def highest(store: Store, height: int) -> int:
    """Scan upwards from `height` and return the height of the last block before the first missing
    one. A damaged block counts as present.

    After `UNREAD_MAX` unreadable heights in a row, returns the last readable one.
    """
    last_read, at = height, height
    while (stands := _block_exists(store, at + 1)) is not False:
        at += 1
        if stands:
            last_read = at
        elif at - last_read == UNREAD_MAX:
            return last_read
    return at


def _block_exists(store: Store, height: int) -> bool | None:
    """Return whether a block exists at `height`, or None if that cannot be determined.

    The block hash and the record are written together, so either is sufficient. If both are
    unreadable, the failed checksum may or may not hide a row.
    """
    unread = 0
    for table in (schema.LINK, schema.BLOCK):
        try:
            if read(store, schema.at_height(table, height)) is not None:
                return True
        except Damaged:
            unread += 1
    return None if unread == 2 else False


def _has(store: Store, key: bytes) -> bool:
    """Return whether a row exists, counting an unreadable row as present."""
    try:
        return read(store, key) is not None
    except Damaged:
        return True
