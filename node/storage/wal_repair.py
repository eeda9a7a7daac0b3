"""Truncates a torn write at the end of LevelDB's logs after a power failure.

An interrupted write may leave some of its pages on disk and zeros in place of the rest. LevelDB
treats that as corruption and refuses to open.

Only the final write may be truncated. It was never acknowledged, because a write is acknowledged,
and the next one starts, only after all its pages are on disk. Corruption in any earlier write is an
error, even where LevelDB would silently skip it (a zeroed record header, or a length beyond the end
of the file). A corrupt final write with no missing page is also an error. `node.core.recovery`
later checks a validator's signed messages against its double-sign guard file.

A log consists of 32 KiB blocks of records, each `CRC-32C u32 ‖ length u16 ‖ kind u8 ‖ bytes`. A
write that crosses a block boundary has several records. The manifest, which lists the tables and
the oldest live log, uses the same format. LevelDB verifies the checksums of all other writes.
"""

import os
import re
from pathlib import Path
from struct import Struct
from typing import Final

import structlog

from tallystick.network.wire.errors import OperationalError

BLOCK_BYTES: Final = 32 * 1024
SECTOR_BYTES: Final = 512
"""The smallest unit that a disk writes atomically."""

ROWS_PER_WRITE_MAX: Final = 1_000_000
"""Upper limit on the rows in one write, and so on the gap between the sequence numbers of
consecutive writes.
"""

_HEAD: Final = Struct("<IHB")
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4

_ROWS: Final = re.compile(rb"(?=[\x01\x02].{5}\0\0\0)", re.DOTALL)
"""Matches a possible start of a write in a log: the type of its first record, followed by a u64
sequence number below 2^40.
"""
_ANY: Final = re.compile(rb"(?=[\x01\x02])")
"""Matches a possible start of a write in a manifest, which has no sequence numbers."""

_log = structlog.get_logger("storage")


def drop_torn_write(folder: Path) -> None:
    """Durably truncate a write that a power failure interrupted in the database in `folder`, if
    there is one.

    Raises `OperationalError`, without changing any file, if an acknowledged write is corrupt.
    """
    try:
        manifest = folder / (folder / "CURRENT").read_text("ascii").strip()
        edits = manifest.read_bytes()
    except (FileNotFoundError, IsADirectoryError, UnicodeDecodeError):
        return  # LevelDB will create a database or report what is missing
    ends = {manifest: end_of_writes(edits, _ANY, manifest.name)}
    oldest = _oldest_log(edits[: ends[manifest]])
    logs = {int(each.stem): each for each in folder.glob("*.log") if each.stem.isdecimal()}
    if ends[manifest] < len(edits) and oldest not in logs:
        raise damaged(manifest.name, ends[manifest])  # old log is gone, so the edit was durable
    is_last = True
    for number in sorted(logs, reverse=True):
        if number < oldest:
            break  # its rows are in tables
        rows = logs[number].read_bytes()
        end = end_of_writes(rows, _ROWS, logs[number].name)
        if end < len(rows) and not is_last:
            raise damaged(logs[number].name, end)
        ends[logs[number]] = end
        is_last = is_last and not rows  # a log is used only after the previous one is durable
    for path, end in ends.items():
        _cut(path, end)


def _cut(path: Path, end: int) -> None:
    lost = path.stat().st_size - end
    if lost == 0:
        return
    handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.ftruncate(handle, end)
        os.fsync(handle)
    finally:
        os.close(handle)
    if structlog.is_configured():  # unconfigured in CLI commands, whose output must stay clean
        _log.warning("left out a write that was cut off", file=path.name, at=end, bytes=lost)


def end_of_writes(log: bytes, beginning: re.Pattern[bytes], name: str) -> int:
    """Return the offset at which the last complete write in a log ends. Anything after it is a
    single torn write.

    `beginning` matches records that may start a write. Raises `OperationalError` if the corruption
    extends beyond the last write.
    """
    begin, last, is_cut = _scan_headers(log)
    if begin >= len(log):
        if not _lost_sector(log, last) or _is_whole_write(log, last):
            return len(log)
        begin = last
    elif not is_cut and not _lost_sector(log, begin):
        raise damaged(name, begin)
    rows_before = _rows_up_to(log, last) if beginning is _ROWS and last < begin else None
    for found in beginning.finditer(log, begin + _HEAD.size):
        at = found.start() - (_HEAD.size - 1)
        if rows_before is not None:
            # LevelDB sequence numbers have no gaps. A payer could embed a fake record in a payment,
            # but does not know the next sequence number.
            ahead = (
                int.from_bytes(log[at + _HEAD.size : at + _HEAD.size + 8], "little") - rows_before
            )
            if not 0 < ahead <= ROWS_PER_WRITE_MAX:
                continue
        if _is_whole(log, at):
            raise damaged(name, begin)
    return begin


def _rows_up_to(log: bytes, at: int) -> int:
    """Return the LevelDB sequence number that follows the write batch at the given offset in the
    log.

    The batch must be complete.
    """
    first, count = Struct("<QI").unpack_from(log, at + _HEAD.size)
    return int(first + count)


def damaged(name: str, at: int) -> OperationalError:
    """Build the error for corruption in a part of the log that was already durable."""
    return OperationalError(f"{name} is damaged at byte {at}, in data that had already been synced")


def _scan_headers(log: bytes) -> tuple[int, int, bool]:
    """Scan a log's record headers to find the first incomplete write.

    Returns its offset (the log's length if there is none), the offset of the previous write, and
    whether the log ends in the middle of a record.
    """
    unpack, size = _HEAD.unpack_from, len(log)
    at = begin = last = 0
    inside = False
    while True:
        block_end = at - at % BLOCK_BYTES + BLOCK_BYTES
        if block_end - at < _HEAD.size:
            at, block_end = block_end, block_end + BLOCK_BYTES
        if at + _HEAD.size > size:
            is_cut = True
            break
        _, length, kind = unpack(log, at)
        end = at + _HEAD.size + length
        if end > block_end or kind not in ((_MIDDLE, _LAST) if inside else (_FULL, _FIRST)):
            is_cut = False
            break
        if end > size:
            is_cut = True
            break
        if not inside:
            begin = at
        inside = kind in (_FIRST, _MIDDLE)
        if not inside:
            last = begin
        at = end
    return (begin if inside else at), last, is_cut


def _lost_sector(log: bytes, begin: int) -> bool:
    """Return whether any sector at or after `begin` is all zeros."""
    at = begin
    while at < len(log):
        end = at - at % SECTOR_BYTES + SECTOR_BYTES
        if not any(log[at:end]):
            return True
        at = end
    return False


def _is_whole_write(log: bytes, at: int) -> bool:
    """Return whether every record of the log's last write, which starts at `at`, has a valid
    checksum.
    """
    while at + _HEAD.size <= len(log):
        if not _is_whole(log, at):
            return False
        at += _HEAD.size + _HEAD.unpack_from(log, at)[1]
        if BLOCK_BYTES - at % BLOCK_BYTES < _HEAD.size:
            at += BLOCK_BYTES - at % BLOCK_BYTES
    return True


def _is_whole(log: bytes, at: int) -> bool:
    """Return whether a record with a valid checksum starts at offset `at`."""
    if at % BLOCK_BYTES > BLOCK_BYTES - _HEAD.size or at + _HEAD.size > len(log):
        return False
    checksum, length, _ = _HEAD.unpack_from(log, at)
    end = at + _HEAD.size + length
    if end > min(len(log), at - at % BLOCK_BYTES + BLOCK_BYTES):
        return False
    return masked_crc(log[at + _HEAD.size - 1 : end]) == int(checksum)


def _crc_table() -> tuple[int, ...]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
        table.append(value)
    return tuple(table)


_CRC: Final = _crc_table()


def masked_crc(data: bytes) -> int:
    """Return the CRC-32C (RFC 3720, B.4) masked as LevelDB stores it. Masking is needed because a
    plain CRC is weak over data that itself contains CRCs.
    """
    crc, table = 0xFFFFFFFF, _CRC
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def _oldest_log(edits: bytes) -> int:
    """Return the number of the oldest write-ahead log that LevelDB has not yet flushed to a table
    file.

    This is the last log number recorded in LevelDB's manifest.
    """
    number = 0
    for edit in _writes(edits):
        at = 0
        while at < len(edit):
            tag, at = _varint(edit, at)
            if tag not in _FIELDS:
                raise OperationalError(f"the LevelDB manifest contains an unknown field tag {tag}")
            for is_text in _FIELDS[tag]:
                value, at = _varint(edit, at)
                if is_text:
                    at += value
                elif tag == _LOG_NUMBER:
                    number = value
    return number


_LOG_NUMBER: Final = 2
_FIELDS: Final = {
    1: (True,),  # comparator name
    _LOG_NUMBER: (False,),
    3: (False,),  # next file number
    4: (False,),  # last sequence number
    5: (False, True),  # compaction pointer of a level
    6: (False, False),  # a deleted table
    7: (False, False, False, True, True),  # a new table: level, number, size, first and last key
    9: (False,),  # previous log number (older LevelDB releases)
}
"""Field layout for each edit tag: True for a length-prefixed string, False for a varint."""


def _writes(log: bytes) -> list[bytes]:
    """Return the payload of each write in an intact log."""
    writes: list[bytes] = []
    at = 0
    while True:
        if BLOCK_BYTES - at % BLOCK_BYTES < _HEAD.size:
            at += BLOCK_BYTES - at % BLOCK_BYTES
        if at + _HEAD.size > len(log):
            return writes
        _, length, kind = _HEAD.unpack_from(log, at)
        part = log[at + _HEAD.size : at + _HEAD.size + length]
        if kind in (_FULL, _FIRST):
            writes.append(part)
        else:
            writes[-1] += part
        at += _HEAD.size + length


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode the varint at offset `at` and return its value and the next offset."""
    value = shift = 0
    while at < len(data):
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at
    raise OperationalError("the last field of the LevelDB manifest is truncated")
